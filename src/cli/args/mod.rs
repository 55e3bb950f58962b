//! Arguments that several commands have, and the parsers for durations, sizes and rates.

pub mod connect;
pub mod node;

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::time::Duration;

use crate::DueTime;
use crate::base::units::{parse_duration_ns, parse_size_bytes};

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

pub fn parse_timeout(text: &str) -> Result<Duration, String> {
    let timeout = parse_duration(text)?;
    if timeout < Duration::from_millis(1) { Err("use at least 1ms".to_owned()) } else { Ok(timeout) }
}

pub fn parse_size(text: &str) -> Result<u64, String> {
    parse_size_bytes(text).map_err(|error| error.to_string())
}

pub fn parse_rate(text: &str) -> Result<f64, String> {
    match text.replace('_', "").parse::<f64>() {
        Ok(rate) if rate > 0.0 && rate.is_finite() => Ok(rate),
        _ => Err(format!("'{text}' is not a valid rate; use a number of events per second above 0")),
    }
}

/// The name and the value of `NAME=VALUE`.
pub fn parse_attribute(text: &str) -> Result<(String, Vec<u8>), String> {
    let (name, value) = text.split_once('=').ok_or("use NAME=VALUE")?;
    Ok((name.to_owned(), value.into()))
}

/// Bytes that an argument can't contain, such as a zero.
pub fn parse_base64(text: &str) -> Result<OsString, String> {
    data_encoding::BASE64.decode(text.as_bytes()).map(OsString::from_vec).map_err(|error| error.to_string())
}
