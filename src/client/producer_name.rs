//! The rules for the names of producers and consumers, which programs and administrators share.

use tercet_core::base::text::shown;
use tercet_core::entry::{is_consumer_name, validate_name};

use super::error::Error;

pub(super) fn check_name(name: &str) -> Result<(), Error> {
    validate_name(name).map_err(|error| {
        Error::BadName(format!(
            "bad producer name: '{}': {error}; use 1 to 255 bytes without control characters",
            shown(name)
        ))
    })
}

/// A consumer's name must also be valid in the topic `NAME.dead-letter`.
pub(super) fn check_consumer_name(name: &str) -> Result<(), Error> {
    if let Some((consumer, _)) = name.rsplit_once('*').filter(|(_, number)| number.parse::<u32>().is_ok()) {
        return Err(Error::BadName(format!(
            "bad consumer name '{}': use '{}'. Its partitions 0 to 63 can only be shown and reset one by one",
            shown(name),
            shown(consumer)
        )));
    }
    is_consumer_name(name).ok_or_else(|| {
        Error::BadName(format!(
            "bad consumer name '{}': use 1 to 243 bytes without spaces, control characters and '*'",
            shown(name)
        ))
    })
}
