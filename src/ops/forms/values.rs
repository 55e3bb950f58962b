//! Durations and attributes in options and parameters. Each error is advice that follows the name of the value.

use std::time::Duration;

use tercet_client::DueTime;
use tercet_core::base::units::parse_duration_ns;

pub fn parse_duration(text: &str) -> Result<Duration, String> {
    parse_duration_ns(text).map(Duration::from_nanos).map_err(|error| error.to_string())
}

/// The time until something is due.
pub fn parse_delay(text: &str) -> Result<Duration, String> {
    if text.starts_with('-') {
        return Err("a duration can't be negative; use one such as 30s".to_owned());
    }
    let delay = parse_duration(text)?;
    // The check refuses more than 100 years. Its argument is the current time, which doesn't matter for a delay.
    DueTime::After(delay).check(0).map(|_| delay).map_err(|error| error.to_string())
}

/// The name and the value of `NAME=VALUE`.
pub fn parse_attribute(text: &str) -> Result<(String, Vec<u8>), String> {
    let (name, value) = text.split_once('=').ok_or("use NAME=VALUE")?;
    Ok((name.to_owned(), value.into()))
}
