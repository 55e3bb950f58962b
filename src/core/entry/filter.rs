//! Topic filters such as `orders`, `orders.*` and `*`: parsing, matching and printing. Subscriptions and permissions use them.
//!
//! A permission for `*` [matches](TopicFilter::matches) each topic. A reader of `*` [selects](TopicFilter::selects) no internal topic.

use std::fmt;
use std::str::FromStr;

use thiserror::Error;

use super::{EntryError, is_internal_topic, matches_prefix, strip_later, validate_topic};
use crate::base::limits::FILTERS_MAX;
use crate::base::text::shown;

/// Selects one topic, all topics with a prefix, or all topics.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub enum TopicFilter {
    /// `*`
    #[default]
    All,
    /// `orders`: only this topic.
    Exact(Box<str>),
    /// `orders.*`: all topics that start with `orders.`
    Prefix(Box<str>),
    /// `fills orders.*`: the topics of any of these.
    Any(Box<[Self]>),
}

/// Why a topic filter is not valid.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum FilterError {
    #[error("the topic filter is empty; use a topic, a prefix that ends in '*', or '*' for all topics")]
    Empty,
    #[error("'{}' is not a valid topic filter: '*' is allowed only at the end", shown(.0))]
    StarInside(String),
    #[error("'{}' is not a valid topic filter: {problem}", shown(text))]
    Topic { text: String, problem: EntryError },
}

impl TopicFilter {
    /// Parses a filter.
    pub fn parse(text: &str) -> Result<Self, FilterError> {
        if text.is_empty() {
            return Err(FilterError::Empty);
        }
        let (topic, is_prefix) = match text.strip_suffix('*') {
            Some("") => return Ok(Self::All),
            Some(prefix) => (prefix, true),
            None => (text, false),
        };
        if topic.contains('*') {
            return Err(FilterError::StarInside(text.to_owned()));
        }
        validate_topic(topic).map_err(|problem| FilterError::Topic { text: text.to_owned(), problem })?;
        Ok(if is_prefix { Self::Prefix(topic.into()) } else { Self::Exact(topic.into()) })
    }

    /// Parses the filter of a request: one or more with spaces between them, or none for all topics. `None`: it is invalid.
    pub fn parse_list(text: &str) -> Option<Self> {
        if text.is_empty() {
            return Some(Self::All);
        }
        let list: Vec<Self> = text.split(' ').map(|part| Self::parse(part).ok()).collect::<Option<_>>()?;
        (list.len() <= FILTERS_MAX).then(|| Self::any_of(list))
    }

    /// Combines filters into one filter that matches the topics of each.
    pub fn any_of(mut list: Vec<Self>) -> Self {
        let is_internal =
            |part: &Self| matches!(part, Self::Exact(text) | Self::Prefix(text) if is_internal_topic(text));
        match list.len() {
            _ if list.contains(&Self::All) && !list.iter().any(is_internal) => Self::All,
            1 => list.remove(0),
            _ => Self::Any(list.into()),
        }
    }

    /// The filters of a list, or this one.
    pub fn parts(&self) -> &[Self] {
        if let Self::Any(list) = self { list } else { std::slice::from_ref(self) }
    }

    /// Removes the prefix of the tables of timers from a single filter: `tercet.later.orders` becomes `orders`.
    pub fn without_later(&self) -> Self {
        match self {
            Self::Exact(topic) => Self::Exact(strip_later(topic).into()),
            Self::Prefix(prefix) => Self::Prefix(strip_later(prefix).into()),
            other => other.clone(),
        }
    }

    /// Whether each topic that matches `other` also matches this filter. For a list, the answer can be a wrong `false`, so compare its
    /// [`parts`](Self::parts).
    pub fn covers(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::All, _) => true,
            (_, Self::Exact(topic)) => self.matches(topic),
            (Self::Prefix(prefix), Self::Prefix(longer)) => matches_prefix(longer, prefix),
            _ => false,
        }
    }

    #[inline]
    pub fn matches(&self, topic: &str) -> bool {
        match self {
            Self::All => true,
            Self::Exact(wanted) => **wanted == *topic,
            Self::Prefix(prefix) => matches_prefix(topic, prefix),
            Self::Any(list) => Self::matches_any(list, topic),
        }
    }

    /// Whether a reader with this filter gets each topic that a reader of `other` gets.
    pub fn selects_all_of(&self, other: &Self) -> bool {
        let selects_part = |own: &Self, part: &Self| match (own, part) {
            (Self::All, Self::Exact(text) | Self::Prefix(text)) => !is_internal_topic(text),
            _ => own.covers(part),
        };
        other.parts().iter().all(|part| self.parts().iter().any(|own| selects_part(own, part)))
    }

    /// Whether a reader with this filter gets the topic.
    #[inline]
    pub fn selects(&self, topic: &str) -> bool {
        match self {
            Self::All => !is_internal_topic(topic),
            Self::Exact(wanted) => **wanted == *topic,
            Self::Prefix(prefix) => matches_prefix(topic, prefix),
            Self::Any(list) => Self::selects_any(list, topic),
        }
    }

    #[cold]
    #[inline(never)]
    fn selects_any(list: &[Self], topic: &str) -> bool {
        list.iter().any(|filter| filter.selects(topic))
    }

    /// This is a separate, cold function, so that `matches` can be inlined for the usual single filter.
    #[cold]
    #[inline(never)]
    fn matches_any(list: &[Self], topic: &str) -> bool {
        list.iter().any(|filter| filter.matches(topic))
    }
}

impl FromStr for TopicFilter {
    type Err = FilterError;

    fn from_str(text: &str) -> Result<Self, FilterError> {
        Self::parse(text)
    }
}

impl fmt::Display for TopicFilter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::All => f.write_str("*"),
            Self::Exact(topic) => f.write_str(topic),
            Self::Prefix(prefix) => write!(f, "{prefix}*"),
            Self::Any(list) => f.write_str(&list.iter().map(Self::to_string).collect::<Vec<_>>().join(" ")),
        }
    }
}
