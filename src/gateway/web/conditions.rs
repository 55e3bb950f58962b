//! `If-Match` and `If-None-Match` (RFC 9110, section 13). The entity tag of a row is its offset in quotes.
//!
//! With these headers, an HTTP client can do a compare-and-set. This file only parses and evaluates them; the caller reads and writes the
//! row.

use tercet_core::base::text::shown;
use tercet_core::http::Request;

use super::error::WebError;

pub struct Conditions {
    if_match: Option<Tags>,
    if_none_match: Option<Tags>,
}

#[derive(PartialEq, Eq, Debug)]
enum Tags {
    Any,
    /// The tags that are valid offsets. Other tags can match no row, so they are left out.
    Offsets(Vec<u64>),
}

impl Conditions {
    pub fn of(request: &Request) -> Result<Self, WebError> {
        let parse = |name: &str, counts_weak| {
            let lower = name.to_ascii_lowercase();
            let lines = Vec::from_iter(request.headers(&lower));
            let text = lines.join(",");
            let bad = || {
                let text = shown(&text);
                WebError::bad_input(format!("bad {name} '{text}': use *, or offsets in quotes, as in \"17\""))
            };
            (!lines.is_empty()).then(|| Tags::parse(&text, counts_weak).ok_or_else(bad)).transpose()
        };
        // The RFC lets a weak tag, such as `W/"17"`, match only in `If-None-Match`.
        Ok(Self { if_match: parse("If-Match", false)?, if_none_match: parse("If-None-Match", true)? })
    }

    pub const fn is_empty(&self) -> bool {
        self.if_match.is_none() && self.if_none_match.is_none()
    }

    /// The only version of the row that passes, so that the caller needn't read the row. `Some(None)`: the key must have no row. `None`:
    /// the caller must read the row and evaluate the conditions.
    pub fn only_passing_version(&self) -> Option<Option<u64>> {
        match (&self.if_match, &self.if_none_match) {
            (Some(Tags::Offsets(offsets)), None) if offsets.len() == 1 => Some(Some(offsets[0])),
            (None, Some(Tags::Any)) => Some(None),
            _ => None,
        }
    }

    /// `offset` is that of the row, if the key has one.
    pub fn passes_if_match(&self, offset: Option<u64>) -> bool {
        self.if_match.as_ref().is_none_or(|tags| tags.contains(offset))
    }

    pub fn passes_if_none_match(&self, offset: Option<u64>) -> bool {
        self.if_none_match.as_ref().is_none_or(|tags| !tags.contains(offset))
    }
}

impl Tags {
    /// With `counts_weak`, weak tags can match too. `None`: the header is invalid. An empty list is invalid, because a script's empty
    /// variable must not turn a condition off.
    fn parse(text: &str, counts_weak: bool) -> Option<Self> {
        const SEPARATORS: [char; 3] = [',', ' ', '\t'];
        if text.trim() == "*" {
            return Some(Self::Any);
        }
        let mut offsets = Vec::new();
        let mut rest = text.trim_start_matches(SEPARATORS);
        loop {
            let weak = rest.strip_prefix("W/");
            let (tag, after) = weak.unwrap_or(rest).strip_prefix('"')?.split_once('"')?;
            // Tags are compared as text, so "017" is not "17".
            let offset = tag.parse().ok().filter(|offset: &u64| offset.to_string() == tag);
            offsets.extend(offset.filter(|_| counts_weak || weak.is_none()));
            rest = after.trim_start_matches(SEPARATORS);
            if rest.is_empty() {
                return Some(Self::Offsets(offsets));
            }
            if !after.trim_start().starts_with(',') {
                return None;
            }
        }
    }

    fn contains(&self, offset: Option<u64>) -> bool {
        offset.is_some_and(|offset| match self {
            Self::Any => true,
            Self::Offsets(offsets) => offsets.contains(&offset),
        })
    }
}

/// Refuses a condition that the route can't check. Only a row or a timer has a version, and nothing has a date of its last change.
pub fn refuse_unchecked(request: &tercet_core::http::Request, is_row: bool) -> Result<(), WebError> {
    // Without an entity tag, `If-None-Match` holds. It lets a reader skip an answer, and guards nothing.
    let is_read = matches!(request.method.as_str(), "GET" | "HEAD");
    let unchecked =
        [("If-Unmodified-Since", true), ("If-Match", !is_row), ("If-None-Match", !is_row && !is_read)];
    match unchecked
        .iter()
        .find(|(name, is_unchecked)| *is_unchecked && request.header(&name.to_ascii_lowercase()).is_some())
    {
        Some((name, _)) => Err(WebError::bad_input(format!(
            "this request can't check {name}; use If-Match or If-None-Match with /v1/tables/NAME/KEY, or `require` in a transaction"
        ))),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::Tags;

    #[test]
    fn tags_are_a_list_or_a_star() {
        let list = r#", "1",W/"2" ,, "a,b", "03", "+4", "", "5","#;
        assert_eq!(Tags::parse(list, true), Some(Tags::Offsets(vec![1, 2, 5])));
        assert_eq!(Tags::parse(list, false), Some(Tags::Offsets(vec![1, 5])));
        assert_eq!(Tags::parse("*", false), Some(Tags::Any));
        for bad in ["", ",", "1", "\"1", r#""1" "2""#, r#"*, "1""#, r#""1", *"#, r#"w/"1""#] {
            assert_eq!(Tags::parse(bad, true), None, "{bad}");
        }
    }
}
