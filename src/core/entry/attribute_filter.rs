//! Selects events by the value of one attribute, so that a node sends only these.

use super::attributes::{AttributesView, attributes_bytes};
use super::partition::KEY_ATTRIBUTE;
use super::trace::{TRACEPARENT_ATTRIBUTE, find_in_any_case, find_trace_id};
use crate::base::limits::ATTRIBUTES_BYTES_MAX;
use crate::base::text::shown;

/// Only the first attribute with the name counts. Of a `traceparent`, only the trace id counts, because each program adds its own span.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct AttributeFilter {
    pub name: Box<str>,
    /// Each value follows its length, which has two bytes.
    pub values: Box<[u8]>,
    /// It selects all other events, also those without the attribute.
    pub is_excluding: bool,
}

/// Checks a value that a user searches for. An empty one usually comes from a variable that is not set.
///
/// # Errors
/// A line for the user.
pub fn check_wanted(name: &str, value: &[u8]) -> Result<(), String> {
    let Ok(name_bytes) = attributes_bytes(&[(name, &[])]) else {
        return Err(format!("bad attribute '{}': no event can have this name", shown(name)));
    };
    let limit = ATTRIBUTES_BYTES_MAX - name_bytes;
    if (1..=limit).contains(&value.len()) {
        return Ok(());
    }
    let what = if name == KEY_ATTRIBUTE { name.to_owned() } else { format!("attribute '{}'", shown(name)) };
    Err(format!("bad {what}: it has {} bytes; use 1 to {limit}", value.len()))
}

fn is_traceparent(name: &str) -> bool {
    name.eq_ignore_ascii_case(TRACEPARENT_ATTRIBUTE)
}

fn find_compared<'a>(name: &str, value: &'a [u8]) -> &'a [u8] {
    if is_traceparent(name) { find_trace_id(value) } else { value }
}

impl AttributeFilter {
    /// # Panics
    /// A value is longer than any attribute.
    pub fn new<'a>(name: &str, values: impl Iterator<Item = &'a [u8]>, is_excluding: bool) -> Self {
        let mut encoded = Vec::new();
        for value in values.map(|value| find_compared(name, value)) {
            encoded.extend(u16::try_from(value.len()).expect("a possible value").to_le_bytes());
            encoded.extend(value);
        }
        Self { name: name.into(), values: encoded.into(), is_excluding }
    }

    fn values(&self) -> impl Iterator<Item = &[u8]> {
        let mut rest = &*self.values;
        std::iter::from_fn(move || {
            let (length, after) = rest.split_first_chunk()?;
            rest = after;
            rest.split_off(..usize::from(u16::from_le_bytes(*length)))
        })
    }

    fn has_value(&self, wanted: &[u8]) -> bool {
        let wanted = find_compared(&self.name, wanted);
        // Some tools show trace ids in upper case.
        let ignores_case = is_traceparent(&self.name);
        self.values()
            .any(|value| if ignores_case { value.eq_ignore_ascii_case(wanted) } else { value == wanted })
    }

    /// The key of all selected events, if they have the same one.
    pub fn as_key(&self) -> Option<&[u8]> {
        let mut values = self.values();
        values
            .next()
            .filter(|_| &*self.name == KEY_ATTRIBUTE && !self.is_excluding && values.next().is_none())
    }

    #[inline]
    pub fn selects(&self, attributes: AttributesView<'_>) -> bool {
        let name = &self.name;
        let value =
            if is_traceparent(name) { find_in_any_case(attributes, name) } else { attributes.get(name) };
        value.is_some_and(|value| self.has_value(value)) != self.is_excluding
    }
}

#[cfg(test)]
mod tests {
    use super::AttributeFilter;

    #[test]
    fn only_whole_values_match() {
        let mut filter = AttributeFilter::new("a", [&b"12"[..], b"", b"3"].into_iter(), false);
        assert_eq!(
            ["12", "", "3", "1", "123"].map(|value| filter.has_value(value.as_bytes())),
            [true, true, true, false, false]
        );
        filter.values = [9, 0, b'1'].into();
        assert!(!filter.has_value(b"1"), "a length beyond the end");
    }
}
