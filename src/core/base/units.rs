//! Parses and prints durations and sizes: `250ms`, `10s`, `24h`, `64MiB`. It also formats dates and counts for messages.

use std::fmt;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::clock::{NS_PER_MS, NS_PER_S};
use crate::base::text::shown;

/// The text is not a duration or not a size.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct UnitError {
    text: String,
    expected: &'static str,
}

impl fmt::Display for UnitError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "'{}' is not {}", shown(&self.text), self.expected)
    }
}

impl std::error::Error for UnitError {}

const DURATION: &str = "a duration such as 250us, 250ms, 10s, 5m, 1h30m, 7d, 2w or 1y";
const WITHOUT_MONTHS: &str = "clear, because m means minutes; write months as days, such as 1y183d";
const SIZE: &str = "a size such as 512, 64KiB, 64MiB or 2GiB";
/// Like the texts above, this follows "is not" in a [`UnitError`].
const IN_RANGE: &str = "in the range of 64 bits; use a lower value";

const DAY_NS: u64 = 86_400 * NS_PER_S;

/// Parses a duration, or a sum such as `1h30m`, into nanoseconds. A unit is required, except for `0`.
///
/// # Errors
/// [`UnitError`] if the text is not a duration or the result does not fit 64 bits.
pub fn parse_duration_ns(text: &str) -> Result<u64, UnitError> {
    let error = |expected| UnitError { text: text.to_owned(), expected };
    let mut total_ns = 0_u64;
    let mut rest = text;
    let mut previous_unit = "";
    loop {
        let (number, after) = split_number(rest).ok_or_else(|| error(DURATION))?;
        let (unit, next) = after.split_at(after.find(|c: char| c.is_ascii_digit()).unwrap_or(after.len()));
        let unit = unit.trim();
        // In `1y6m` or `6m2d`, the user probably means months.
        if matches!((previous_unit, unit), ("y", "m") | ("m", "d" | "w" | "y")) {
            return Err(error(WITHOUT_MONTHS));
        }
        let is_plain_zero = number == "0" && after.is_empty();
        let scale = if is_plain_zero { Some(1) } else { unit_ns(unit) };
        let part_ns = scale.and_then(|scale| scaled(number, scale)).ok_or_else(|| error(DURATION))?;
        total_ns = u64::try_from(u128::from(total_ns) + part_ns).map_err(|_| error(IN_RANGE))?;
        if next.is_empty() {
            return Ok(total_ns);
        }
        rest = next;
        previous_unit = unit;
    }
}

fn unit_ns(unit: &str) -> Option<u64> {
    Some(match unit {
        "ns" => 1,
        "us" | "µs" => 1_000,
        "ms" => NS_PER_MS,
        "s" => NS_PER_S,
        "m" => 60 * NS_PER_S,
        "h" => 3_600 * NS_PER_S,
        "d" => DAY_NS,
        "w" => 7 * DAY_NS,
        // A leap year, so that a rule never keeps events for less than the calendar says.
        "y" => 366 * DAY_NS,
        _ => return None,
    })
}

/// Parses a size into bytes. A number without a unit counts bytes.
///
/// # Errors
/// [`UnitError`] if the text is not a size or the result does not fit 64 bits.
pub fn parse_size_bytes(text: &str) -> Result<u64, UnitError> {
    let error = || UnitError { text: text.to_owned(), expected: SIZE };
    let (number, unit) = split_number(text).ok_or_else(error)?;
    let scale: u64 = match unit {
        "" | "B" => 1,
        "KiB" => 1 << 10,
        "MiB" => 1 << 20,
        "GiB" => 1 << 30,
        "TiB" => 1 << 40,
        "kB" | "KB" => 1_000,
        "MB" => 1_000_000,
        "GB" => 1_000_000_000,
        _ => return Err(error()),
    };
    let value = scaled(number, scale).ok_or_else(error)?;
    u64::try_from(value).map_err(|_| UnitError { expected: IN_RANGE, ..error() })
}

/// The number at the start of the text, and the rest.
fn split_number(text: &str) -> Option<(&str, &str)> {
    let text = text.trim();
    let end = text.find(|c: char| !(c.is_ascii_digit() || c == '_' || c == '.')).unwrap_or(text.len());
    let (number, unit) = text.split_at(end);
    (!number.is_empty()).then(|| (number, unit.trim()))
}

/// `number * scale`, rounded down. The number may have up to nine decimal places.
fn scaled(number: &str, scale: u64) -> Option<u128> {
    let digits: String = number.chars().filter(|c| *c != '_').collect();
    let (whole, fraction) = digits.split_once('.').unwrap_or((&digits, ""));
    let whole = u128::from(whole.parse::<u64>().ok()?) * u128::from(scale);
    if fraction.is_empty() {
        return (!digits.ends_with('.')).then_some(whole);
    }
    if fraction.len() > 9 || !fraction.bytes().all(|b| b.is_ascii_digit()) {
        return None;
    }
    let part = u128::from(fraction.parse::<u64>().ok()?) * u128::from(scale);
    Some(whole + part / 10u128.pow(fraction.len() as u32))
}

/// Formats a duration with a unit that keeps the number short.
#[must_use]
pub fn show_ns(ns: u64) -> String {
    match ns {
        0..1_000 => format!("{ns}ns"),
        1_000..1_000_000 => format!("{:.1}us", ns as f64 / 1e3),
        1_000_000..1_000_000_000 => format!("{:.2}ms", ns as f64 / 1e6),
        _ => format!("{:.2}s", ns as f64 / 1e9),
    }
}

/// Formats a size with a unit that keeps the number short.
#[must_use]
pub fn show_bytes(bytes: u64) -> String {
    match SIZE_UNITS.iter().find(|unit| bytes >= unit.scale) {
        Some(Unit { scale, symbol }) => format!("{:.1} {symbol}", bytes as f64 / *scale as f64),
        None => format!("{bytes} B"),
    }
}

/// Formats a time since or until something, in whole seconds: `0s`, `59s`, `2m 5s`, `3h 0m`, `12d 1h`.
#[must_use]
pub fn age_text(age: Duration) -> String {
    let seconds = age.as_secs();
    let minutes = seconds / 60;
    let hours = seconds / 3_600;
    let days = seconds / 86_400;
    match seconds {
        0..60 => format!("{seconds}s"),
        60..3_600 => format!("{minutes}m {}s", seconds % 60),
        3_600..86_400 => format!("{hours}h {}m", minutes % 60),
        _ => format!("{days}d {}h", hours % 24),
    }
}

/// A time in RFC 3339, to the second.
pub fn utc_text(time: SystemTime) -> String {
    let seconds = time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    // RFC 3339 ends with the year 9999.
    let time = UNIX_EPOCH + Duration::from_secs(seconds.min(253_402_300_799));
    humantime::format_rfc3339_seconds(time).to_string()
}

/// A number with the words that fit it: `1 event is`, `2 events are`.
#[must_use]
pub fn counted(count: u64, one: &str, several: &str) -> String {
    format!("{count} {}", if count == 1 { one } else { several })
}

/// A unit for printing. In a list, the largest unit is first.
struct Unit {
    /// In nanoseconds or bytes.
    scale: u64,
    symbol: &'static str,
}

const DURATION_UNITS: [Unit; 5] = [
    Unit { scale: 3_600 * NS_PER_S, symbol: "h" },
    Unit { scale: 60 * NS_PER_S, symbol: "m" },
    Unit { scale: NS_PER_S, symbol: "s" },
    Unit { scale: NS_PER_MS, symbol: "ms" },
    Unit { scale: 1_000, symbol: "us" },
];
const SIZE_UNITS: [Unit; 3] = [
    Unit { scale: 1 << 30, symbol: "GiB" },
    Unit { scale: 1 << 20, symbol: "MiB" },
    Unit { scale: 1 << 10, symbol: "KiB" },
];

/// The exact duration, in the largest possible unit.
#[must_use]
pub fn duration_text(ns: u64) -> String {
    in_units(ns, &DURATION_UNITS, "ns")
}

/// Like [`duration_text`], but a whole number of days has the unit `d`.
#[must_use]
pub fn days_text(ns: u64) -> String {
    if ns > 0 && ns.is_multiple_of(DAY_NS) { format!("{}d", ns / DAY_NS) } else { duration_text(ns) }
}

/// The exact size, in the largest possible unit.
#[must_use]
pub fn size_text(bytes: u64) -> String {
    in_units(bytes, &SIZE_UNITS, "B")
}

fn in_units(value: u64, units: &[Unit], smallest: &str) -> String {
    let whole = units.iter().find(|unit| value != 0 && value.is_multiple_of(unit.scale));
    match whole {
        Some(Unit { scale, symbol }) => format!("{}{symbol}", value / scale),
        None => format!("{value}{smallest}"),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{age_text, parse_duration_ns, parse_size_bytes, show_ns};

    #[test]
    fn times_are_shown_in_utc() {
        let text = |seconds| super::utc_text(std::time::UNIX_EPOCH + std::time::Duration::from_secs(seconds));
        let expected = ["1970-01-01T00:00:00Z", "2000-02-29T23:59:59Z", "2100-03-01T00:00:00Z"];
        assert_eq!([0, 951_868_799, 4_107_542_400].map(text), expected);
    }

    #[test]
    fn ages_have_at_most_two_units() {
        let ages = [0, 999, 59_999, 125_000, 10_800_000, 1_040_400_000].map(Duration::from_millis);
        assert_eq!(ages.map(age_text), ["0s", "0s", "59s", "2m 5s", "3h 0m", "12d 1h"]);
    }

    #[test]
    fn durations_and_sizes_are_parsed() {
        assert_eq!(parse_duration_ns("250ms"), Ok(250_000_000));
        assert_eq!(parse_duration_ns("1.5s"), Ok(1_500_000_000));
        assert_eq!(parse_duration_ns("24h"), Ok(86_400_000_000_000));
        assert_eq!(parse_duration_ns("0"), Ok(0));
        for (text, same) in [("1h30m", "90m"), ("2m 5s", "125s"), ("1w2d", "9d"), ("7y", "2562d")] {
            assert_eq!(parse_duration_ns(text).unwrap(), parse_duration_ns(same).unwrap(), "{text}");
        }
        assert_eq!(parse_size_bytes("64MiB"), Ok(64 << 20));
        assert_eq!(parse_size_bytes("1_000"), Ok(1000));
        assert_eq!(parse_size_bytes("1.5 GiB"), Ok(3 << 29));
    }

    #[test]
    fn invalid_durations_and_sizes_are_rejected() {
        for bad in ["", "ms", "5", "-1s", "1x", "99999999999999999999s", "1.2.3s", "18446744073709551615s"] {
            assert!(parse_duration_ns(bad).is_err(), "{bad}");
        }
        for bad in ["1h30", "1h-5m", "1h.5m", "1y6m", "6m2w", "1mo", "300y300y"] {
            assert!(parse_duration_ns(bad).is_err(), "{bad}");
        }
        for bad in ["", "MiB", "5 mib", "-1", "99999999999TiB"] {
            assert!(parse_size_bytes(bad).is_err(), "{bad}");
        }
        let error = parse_size_bytes("99999999999TiB").unwrap_err().to_string();
        assert_eq!(error, "'99999999999TiB' is not in the range of 64 bits; use a lower value");
    }

    #[test]
    fn durations_get_a_suitable_unit() {
        assert_eq!(show_ns(12), "12ns");
        assert_eq!(show_ns(1_500), "1.5us");
        assert_eq!(show_ns(2_340_000), "2.34ms");
        assert_eq!(show_ns(1_250_000_000), "1.25s");
    }
}
