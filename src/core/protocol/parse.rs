//! `FromStr` for the ids and the names that a status shows.

use std::str::FromStr;

use super::client::NodeRole;
use crate::base::ids::{ClusterId, Incarnation};
use crate::base::text::shown;
use crate::entry::Durability;

/// The text is no valid id or name. `?` turns this into an `Error::BadName`.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub struct ParseError(String);

fn parse_id(text: &str, what: &str) -> Result<u128, ParseError> {
    let is_hex = text.bytes().all(|byte| byte.is_ascii_hexdigit());
    let parsed = u128::from_str_radix(text, 16).ok().filter(|_| is_hex);
    parsed.ok_or_else(|| ParseError(format!("bad {what} '{}': use up to 32 hexadecimal digits", shown(text))))
}

/// The value with this name.
fn choose<T: Copy>(
    text: &str,
    what: &str,
    choices: &[T],
    name: fn(T) -> &'static str,
) -> Result<T, ParseError> {
    let found = choices.iter().copied().find(|choice| name(*choice) == text);
    found.ok_or_else(|| {
        let names: Vec<&str> = choices.iter().map(|choice| name(*choice)).collect();
        ParseError(format!("bad {what} '{}': use one of {}", shown(text), names.join(", ")))
    })
}

impl FromStr for ClusterId {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        parse_id(text, "cluster id").map(Self)
    }
}

impl FromStr for Incarnation {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        parse_id(text, "incarnation").map(Self)
    }
}

impl FromStr for Durability {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        choose(text, "durability", &[Self::Disk, Self::Memory], Self::as_str)
    }
}

impl FromStr for NodeRole {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        choose(text, "role", &[Self::Follower, Self::Candidate, Self::Leader, Self::Learner], Self::as_str)
    }
}
