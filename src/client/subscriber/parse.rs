//! `FromStr` for positions and starts.

use std::str::FromStr;

use tercet_core::base::ids::{COUNTER_MAX, ClusterId};
use tercet_core::base::text::shown;
use tercet_core::protocol::parse::ParseError;

use crate::error::Error;
use crate::subscriber::StartAt;
use crate::subscriber::position::Position;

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

impl From<ParseError> for Error {
    fn from(error: ParseError) -> Self {
        Self::BadName(error.to_string())
    }
}
