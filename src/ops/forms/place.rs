//! Parses places in the log as users write them: `earliest`, `latest`, an offset, a position or a time.
//!
//! Offsets and Unix times are both numbers, and a time that is taken for an offset would let a reader wait for ever. So a Unix time needs
//! an `@`, and an offset far beyond the end of the log is refused. Only that check asks the cluster.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tercet_client::{Cluster, Position, ReadFrom, StartAt};
use tercet_core::base::ids::{COUNTER_MAX, ClusterId, LogIndex, Offset};
use tercet_core::base::text::shown;
use tercet_core::base::units::parse_duration_ns;
use tercet_core::entry::Passing;
use time::OffsetDateTime;
use time::format_description::well_known::{Iso8601, Rfc3339};

/// A start offset may be this far beyond the end of the log. A busy cluster gets there within seconds.
const BEYOND_MAX: u64 = 1_000_000;
/// A Unix time from this value on is taken for milliseconds or a smaller unit. As seconds, it would be in the year 5138 or later.
const UNIX_SECONDS_END: u64 = 100_000_000_000;
const LEADER_TIMEOUT: Duration = Duration::from_secs(1);

/// Where a reader continues, and which missing events it may pass without an error.
#[derive(Clone, Copy)]
pub struct Bookmark {
    pub position: Position,
    pub passing: Passing,
}

/// The suffix of an offset that says which missing events the reader may skip. It has the id of the only cluster where that is valid.
pub fn passing_suffix(cluster_id: ClusterId, Passing { before, rules_index }: Passing) -> String {
    format!("~{cluster_id}~{before}~{rules_index}")
}

/// Parses an offset that is followed by a [`passing_suffix`].
fn parse_with_passing(text: &str) -> Option<ReadFrom> {
    let [offset, cluster_id, before, rules_index] = Vec::from_iter(text.split('~'))[..] else { return None };
    let parse_counter = |digits: &str| digits.parse().ok().filter(|counter| *counter <= COUNTER_MAX);
    let passing = Passing {
        before: Offset(parse_counter(before)?),
        rules_index: LogIndex(parse_counter(rules_index)?),
    };
    let position = format!("{cluster_id}:{offset}").parse().ok()?;
    Some(ReadFrom::Passing(StartAt::Position(position), passing))
}

impl std::fmt::Display for Bookmark {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Position { cluster_id, offset } = self.position;
        // Missing events are skipped only before `passing.before`, so a later position needs no suffix.
        match offset < self.passing.before.0 {
            true => write!(f, "{offset}{}", passing_suffix(cluster_id, self.passing)),
            false => write!(f, "{}", self.position),
        }
    }
}

/// The message names the value, and says what to use.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct BadPlace(String);

/// Parses where a read starts. `option` is the name of the flag or parameter, for the error message.
pub fn parse_place(option: &str, text: &str) -> Result<ReadFrom, BadPlace> {
    if let Some(from) = parse_with_passing(text) {
        return Ok(from);
    }
    let found = text.parse().map(ReadFrom::At).or_else(|_| parse_time(text).map(ReadFrom::Time));
    found.map_err(|advice| {
        let advice = advice.unwrap_or_else(|| {
            "use earliest, latest, an offset from 1, or a time such as 2026-12-17T06:00:00Z, -10m or @1797487200"
                .to_owned()
        });
        BadPlace(format!("bad {option} '{}': {advice}", shown(text)))
    })
}

/// Refuses a number that is far beyond the end of the log, because it can only be a time.
pub fn check_place(place: ReadFrom, cluster: &Cluster) -> Result<ReadFrom, BadPlace> {
    let ReadFrom::At(StartAt::Offset(offset @ BEYOND_MAX..)) = place else { return Ok(place) };
    // Without a leader, the end is not known. The offset is then accepted, because reading needs no leader.
    let last = cluster.clone().with_timeout(LEADER_TIMEOUT).last_offset();
    match last.map(Option::unwrap_or_default) {
        Ok(last) if offset - BEYOND_MAX > last => Err(BadPlace(format!(
            "offset {offset} is far beyond the end of the log, which is {last}; for a time, use {}",
            unix_time_text(offset)
        ))),
        _ => Ok(place),
    }
}

/// The value of `--until-time`.
pub fn parse_end_time(text: &str) -> Result<SystemTime, String> {
    parse_time(text).map_err(|advice| {
        advice.unwrap_or_else(|| "use a time such as 2026-12-17T06:00:00Z, -10m or @1797487200".to_owned())
    })
}

/// The time at which something is due.
pub fn parse_due_time(text: &str) -> Result<SystemTime, String> {
    let general = || "use a time such as 2027-01-04T16:30:00Z or @1799080200".to_owned();
    // `-10m` would be due at once, which nobody means.
    let time = if text.starts_with('-') { Err(None) } else { parse_time(text) };
    let time = time.map_err(|advice| advice.unwrap_or_else(general))?;
    let now_ns = std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos() as u64;
    tercet_client::DueTime::At(time).check(now_ns).map(|_| time).map_err(|error| error.to_string())
}

/// Parses a time in RFC 3339 or ISO 8601, a Unix time after `@`, or an age such as `-10m`. The error has advice.
/// `Err(None)`: there is no specific advice, so the caller lists the formats that it accepts.
pub fn parse_time(text: &str) -> Result<SystemTime, Option<String>> {
    if let Some(ago) = text.strip_prefix('-') {
        return SystemTime::now().checked_sub(parse_ago(ago)?).ok_or(None);
    }
    if let Some(seconds) = text.strip_prefix('@') {
        let number = seconds.split('.').next().and_then(|whole| whole.parse().ok());
        if let Some(number) = number.filter(|number| *number >= UNIX_SECONDS_END) {
            return Err(Some(format!("after @, use seconds: {}", unix_time_text(number))));
        }
        return parse_unix_time(seconds)
            .ok_or_else(|| Some("use @ and the seconds since 1970, as in @1797487200".to_owned()));
    }

    // A plain number is never a time. It can be a date such as 20270104, or a Unix time without its `@`.
    if text.parse().is_ok_and(|number: u32| (20_000_101..21_000_000).contains(&number)) {
        return Err(Some("write a date with hyphens, as in 2027-01-04T16:30:00Z".to_owned()));
    }
    if let Ok(number) = text.parse() {
        return Err((number > BEYOND_MAX).then(|| format!("for a time, use {}", unix_time_text(number))));
    }

    let parsed =
        OffsetDateTime::parse(text, &Rfc3339).or_else(|_| OffsetDateTime::parse(text, &Iso8601::PARSING));
    match parsed {
        Ok(time) if time.unix_timestamp() < 0 => Err(Some("use a time from 1970 on".to_owned())),
        Ok(time) => Ok(time.into()),
        Err(_) => Err(text.contains('-').then(|| {
            "write the date, the time of day and the time zone, as in 2026-12-17T06:00:00+01:00; in a URL, write + as %2B".to_owned()
        })),
    }
}

fn parse_ago(text: &str) -> Result<Duration, Option<String>> {
    parse_duration_ns(text).map(Duration::from_nanos).map_err(|error| Some(error.to_string()))
}

/// Seconds since 1970, with up to nine decimal places.
fn parse_unix_time(text: &str) -> Option<SystemTime> {
    let (seconds, fraction) = text.split_once('.').unwrap_or((text, "0"));
    let is_number = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    if !is_number(seconds) || !is_number(fraction) || fraction.len() > 9 {
        return None;
    }
    let ns = format!("{fraction:0<9}").parse().ok()?;
    UNIX_EPOCH.checked_add(Duration::new(seconds.parse().ok()?, ns))
}

/// How to write a Unix time that may be in milliseconds, microseconds or nanoseconds.
fn unix_time_text(number: u64) -> String {
    // The unit is the largest one that gives a time before the year 5138.
    let decimals = match number {
        0..UNIX_SECONDS_END => return format!("@{number}"),
        UNIX_SECONDS_END..100_000_000_000_000 => 3,
        100_000_000_000_000..100_000_000_000_000_000 => 6,
        _ => 9,
    };
    let scale = 10_u64.pow(decimals);
    format!("@{}.{:0width$}", number / scale, number % scale, width = decimals as usize)
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::time::{SystemTime, UNIX_EPOCH};

    use tercet_client::StartAt;

    use super::{ReadFrom, parse_ago, parse_end_time, parse_time, unix_time_text};

    #[test]
    fn place_is_a_keyword_an_offset_or_a_time() {
        let parse = |text| super::parse_place("--from", text);
        for (text, start) in
            [("earliest", StartAt::Earliest), ("latest", StartAt::Latest), ("17", StartAt::Offset(17))]
        {
            assert_eq!(parse(text).unwrap(), ReadFrom::At(start));
        }
        assert_matches!(parse("1f:17").unwrap(), ReadFrom::At(StartAt::Position(_)));
        let position = "1f:17".parse().unwrap();
        let passing = super::Passing { before: super::Offset(18), rules_index: super::LogIndex(5) };
        let bookmark = super::Bookmark { position, passing }.to_string();
        assert_eq!(parse(&bookmark).unwrap(), ReadFrom::Passing(StartAt::Position(position), passing));
        assert_matches!(parse("-10m").unwrap(), ReadFrom::Time(_));
        for bad in [
            "",
            "0",
            "-1",
            "first",
            "1.5",
            "18446744073709551615",
            "a\nb",
            "2026-12-17",
            "2026-12-17T06:00:00",
        ] {
            let failure = parse(bad).unwrap_err();
            assert!(!failure.0.contains('\n'), "{bad}");
        }
        for (incomplete, advice) in [
            ("2026-12-17", "the time of day and the time zone"),
            ("2026-12-17T06:00:00", "the time zone"),
            ("2026-12-17T06:00:00 01:00", "%2B"),
            ("1960-01-01T00:00:00Z", "from 1970"),
            ("2026-13-17T06:00:00Z", "write the date"),
            ("-1h5x", "'1h5x' is not a duration"),
            ("@now", "@1797487200"),
            ("@1797987600000", "use seconds: @1797987600.000"),
        ] {
            let failure = parse(incomplete).unwrap_err();
            assert!(failure.0.contains(advice), "{}", failure.0);
        }
    }

    #[test]
    fn times_are_absolute_or_relative() {
        let seconds = |text| parse_time(text).unwrap().duration_since(UNIX_EPOCH).unwrap().as_secs_f64();
        assert_eq!(seconds("1970-01-01T00:00:00Z"), 0.0);
        assert_eq!(seconds("2000-02-29T23:59:59.5Z"), 951_868_799.5);
        assert_eq!(seconds("2026-12-17T06:00:00+02:00"), 1_797_480_000.0);
        assert_eq!(seconds("2100-03-01T00:00:00-01:30"), 4_107_547_800.0);
        for same in
            ["2026-12-17T06:00+02", "2026-12-17 06:00:00+02:00", "@1797480000", "2026-12-17T04:00:00,0Z"]
        {
            assert_eq!(seconds(same), 1_797_480_000.0, "{same}");
        }
        assert_eq!(seconds("2026-12-17T06:00:00,250000000+02:00"), 1_797_480_000.25);
        assert_eq!(seconds("@1797480000.25"), 1_797_480_000.25);
        for (text, expected) in
            [("2h", 7200), ("1h30m", 5400), ("1w", 604_800), ("1w2d1s", 777_601), ("0", 0)]
        {
            assert_eq!(parse_ago(text).unwrap().as_secs(), expected, "{text}");
        }
        assert!(parse_time("-2h").unwrap() < SystemTime::now());
    }

    #[test]
    fn numbers_that_are_times_are_explained() {
        for (number, text) in [
            (1_797_480_000, "@1797480000"),
            (1_797_480_000_025, "@1797480000.025"),
            (1_797_480_000_000_025, "@1797480000.000025"),
            (1_797_480_000_000_000_025, "@1797480000.000000025"),
        ] {
            assert_eq!(unix_time_text(number), text);
            assert!(parse_end_time(&number.to_string()).unwrap_err().contains(text), "{number}");
            assert!(parse_end_time(text).is_ok(), "{text}");
        }
    }
}
