//! Arguments that several commands have, and the parsers for durations, sizes and rates.

pub mod connect;
pub mod node;

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::time::Duration;

use tercet_core::base::units::parse_size_bytes;
pub use tercet_ops::forms::values::{parse_attribute, parse_delay, parse_duration};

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

/// Bytes that an argument can't contain, such as a zero.
pub fn parse_base64(text: &str) -> Result<OsString, String> {
    data_encoding::BASE64.decode(text.as_bytes()).map(OsString::from_vec).map_err(|error| error.to_string())
}
