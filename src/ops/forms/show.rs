//! Formats times, counts and dates for people, so that the commands round and show them in the same way.

use time::UtcDateTime;

/// A time with three significant digits, for example `1.92 ms`.
pub fn time(ns: f64) -> String {
    let (value, unit) = match ns {
        0.0..1e3 => (ns, "ns"),
        1e3..1e6 => (ns / 1e3, "µs"),
        1e6..1e9 => (ns / 1e6, "ms"),
        _ => (ns / 1e9, "s"),
    };
    format!("{} {unit}", number(value))
}

/// Three significant digits, without an exponent.
pub fn number(value: f64) -> String {
    match value.abs() {
        0.0 => "0".to_owned(),
        value_abs if value_abs < 9.995 => format!("{value:.2}"),
        value_abs if value_abs < 99.95 => format!("{value:.1}"),
        _ => count(value),
    }
}

/// A whole number, for example `65,000`.
pub fn count(value: f64) -> String {
    let digits = format!("{:.0}", value.abs());
    let mut out = if value < 0.0 && digits != "0" { "-".to_owned() } else { String::new() };
    for (place, digit) in digits.chars().enumerate() {
        if place > 0 && (digits.len() - place).is_multiple_of(3) {
            out.push(',');
        }
        out.push(digit);
    }
    out
}

/// The date and time in UTC, for example `2026-12-18 17:36 UTC`.
pub fn date(unix_s: u64) -> String {
    let time = UtcDateTime::from_unix_timestamp(unix_s.cast_signed()).unwrap_or(UtcDateTime::MAX);
    format!("{} {:02}:{:02} UTC", time.date(), time.hour(), time.minute())
}

#[cfg(test)]
mod tests {
    use super::{count, date, number, time};

    #[test]
    fn numbers_are_short_and_have_units() {
        let times = [0.0, 999.0, 1_234.0, 45_600.0, 1_920_000.0, 123_456_789.0, 2.5e9];
        let expected = ["0 ns", "999 ns", "1.23 µs", "45.6 µs", "1.92 ms", "123 ms", "2.50 s"];
        assert_eq!(times.map(time), expected);
        assert_eq!(
            [0.0, 999.6, 65_000.0, 1_234_567.0, -0.2].map(count),
            ["0", "1,000", "65,000", "1,234,567", "0"]
        );
        assert_eq!([9.999, 99.99, -2.5].map(number), ["10.0", "100", "-2.50"]);
    }

    #[test]
    fn dates_are_correct() {
        assert_eq!(date(0), "1970-01-01 00:00 UTC");
        assert_eq!(date(1_709_210_096), "2024-02-29 12:34 UTC");
        assert_eq!(date(1_798_761_599), "2026-12-31 23:59 UTC");
    }
}
