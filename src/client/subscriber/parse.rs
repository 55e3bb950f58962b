//! `FromStr` for the public types that users give as text, such as positions, starts and ids.

use std::str::FromStr;

use crate::base::ids::{COUNTER_MAX, ClusterId, Incarnation};
use crate::base::text::shown;
use crate::client::error::Error;
use crate::client::subscriber::StartAt;
use crate::client::subscriber::position::Position;
use crate::entry::Durability;
use crate::protocol::client::NodeRole;

fn parse_id(text: &str, what: &str) -> Result<u128, Error> {
    let is_hex = text.bytes().all(|byte| byte.is_ascii_hexdigit());
    let parsed = u128::from_str_radix(text, 16).ok().filter(|_| is_hex);
    parsed.ok_or_else(|| {
        Error::BadName(format!("bad {what} '{}': use up to 32 hexadecimal digits", shown(text)))
    })
}

/// The value with this name.
fn choose<T: Copy>(text: &str, what: &str, choices: &[T], name: fn(T) -> &'static str) -> Result<T, Error> {
    let found = choices.iter().copied().find(|choice| name(*choice) == text);
    found.ok_or_else(|| {
        let names: Vec<&str> = choices.iter().map(|choice| name(*choice)).collect();
        Error::BadName(format!("bad {what} '{}': use one of {}", shown(text), names.join(", ")))
    })
}

impl FromStr for Position {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let parse = || {
            let (cluster, offset) = text.trim().split_once(':')?;
            let cluster_id = ClusterId(u128::from_str_radix(cluster, 16).ok()?);
            Some(Self { cluster_id, offset: offset.parse().ok()? })
        };
        parse()
            .ok_or_else(|| Error::BadName(format!("bad position '{}': use CLUSTER_ID:OFFSET", shown(text))))
    }
}

impl FromStr for StartAt {
    type Err = Error;

    /// `earliest`, `latest`, an offset from 1, or a [`Position`].
    fn from_str(text: &str) -> Result<Self, Error> {
        let offset = text.parse().ok().filter(|offset| (1..=COUNTER_MAX).contains(offset));
        let start = match text {
            "earliest" => Some(Self::Earliest),
            "latest" => Some(Self::Latest),
            _ => offset.map(Self::Offset).or_else(|| text.parse().ok().map(Self::Position)),
        };
        start.ok_or_else(|| {
            let text = shown(text);
            Error::BadName(format!(
                "bad start '{text}': use earliest, latest, an offset from 1, or a position (CLUSTER_ID:OFFSET)"
            ))
        })
    }
}

impl FromStr for ClusterId {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        parse_id(text, "cluster id").map(Self)
    }
}

impl FromStr for Incarnation {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        parse_id(text, "incarnation").map(Self)
    }
}

impl FromStr for Durability {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        choose(text, "durability", &[Self::Disk, Self::Memory], Self::as_str)
    }
}

impl FromStr for NodeRole {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        choose(text, "role", &[Self::Follower, Self::Candidate, Self::Leader, Self::Learner], Self::as_str)
    }
}
