//! The file formats of HdrHistogram, for its plotters and log processors. Their unit is the millisecond.
//!
//! The functions only return the contents; `mod.rs` writes the files.

use std::fmt::Write;
use std::io;
use std::time::{Duration, UNIX_EPOCH};

use hdrhistogram::Histogram;
use hdrhistogram::serialization::V2DeflateSerializer;
use hdrhistogram::serialization::interval_log::{IntervalLogWriterBuilder, Tag};

use super::run::Run;

const NS_PER_MS: f64 = 1e6;
/// Lines for each halving of the distance to 100 %, as in the Java implementation.
const TICKS_PER_HALF_DISTANCE: u32 = 5;

/// The percentile distribution (`.hgrm`). Six decimals resolve nanoseconds.
pub fn percentiles(run: &Run) -> String {
    let comment = describe_problem(run).map(|problem| format!("#[{problem}]\n"));
    format_percentiles(run.latency.total.histogram()) + &comment.unwrap_or_default()
}

fn describe_problem(run: &Run) -> Option<String> {
    let step = if run.label.is_empty() { String::new() } else { format!(" at {}", run.label) };
    run.check_validity().err().map(|why| format!("not valid{step}: {why}"))
}

fn format_percentiles(latency: &Histogram<u64>) -> String {
    let mut out =
        format!("{:>12} {:>14} {:>10} {:>14}\n\n", "Value", "Percentile", "TotalCount", "1/(1-Percentile)");
    let mut count = 0;
    for step in latency.iter_quantiles(TICKS_PER_HALF_DISTANCE) {
        count += step.count_since_last_iteration();
        let value = step.value_iterated_to() as f64 / NS_PER_MS;
        let quantile = step.quantile_iterated_to();
        // Writing to a String cannot fail.
        let _ = write!(out, "{value:>12.6} {quantile:>2.12} {count:>10}");
        let _ =
            if quantile < 1.0 { writeln!(out, " {:>14.2}", 1.0 / (1.0 - quantile)) } else { writeln!(out) };
    }
    let ms = |ns: f64| ns / NS_PER_MS;
    let mean = ms(latency.mean());
    let deviation = ms(latency.stdev());
    let max = ms(latency.max() as f64);
    let _ = writeln!(out, "#[Mean    = {mean:>12.6}, StdDeviation   = {deviation:>12.6}]");
    let _ = writeln!(out, "#[Max     = {max:>12.6}, Total count    = {:>12}]", latency.len());
    // This is HdrHistogram's formula for the number of sub-buckets at a given precision.
    let sub_buckets = 2 * 10_u32.pow(latency.sigfig().into());
    let buckets = latency.buckets();
    let sub_buckets = sub_buckets.next_power_of_two();
    let _ = writeln!(out, "#[Buckets = {buckets:>12}, SubBuckets     = {sub_buckets:>12}]");
    out
}

/// The interval log (`.hlog`): one histogram for each second. Tags name the steps of a ladder and the end-to-end latency.
pub fn intervals(runs: &[Run]) -> io::Result<Vec<u8>> {
    let mut out = Vec::new();
    let mut serializer = V2DeflateSerializer::new();
    let mut log = IntervalLogWriterBuilder::new()
        .add_comment("[Histogram log format version 1.3]")
        .with_start_time(UNIX_EPOCH + runs.first().map_or(Duration::ZERO, |run| run.started))
        .with_max_value_divisor(NS_PER_MS)
        .begin_log_with(&mut out, &mut serializer)?;
    for run in runs {
        if let Some(problem) = describe_problem(run) {
            log.write_comment(&format!("[{problem}]"))?;
        }
        let acknowledged = (run.label.clone(), &run.latency);
        let delivered = run.end_to_end.as_ref().map(|delivery| {
            let separator = if run.label.is_empty() { "" } else { "-" };
            (format!("{}{separator}end-to-end", run.label), &delivery.latency)
        });
        let series = Vec::from_iter(std::iter::once(acknowledged).chain(delivered));
        let mut lines = Vec::new();
        for (tag, latency) in &series {
            lines.extend((0..).zip(latency.by_second()).map(|(second, recorder)| (second, tag, recorder)));
        }
        // A reader stops at the first line after the end of its range.
        lines.sort_by_key(|(second, ..)| *second);
        for (second, tag, recorder) in lines {
            let tag = Tag::new(tag).filter(|tag| !tag.is_empty());
            let at = run.started + Duration::from_secs(second);
            log.write_histogram(recorder.histogram(), at, Duration::from_secs(1), tag)
                .map_err(|error| io::Error::other(error.to_string()))?;
        }
    }
    Ok(out)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use hdrhistogram::Histogram;
    use hdrhistogram::serialization::Deserializer;
    use hdrhistogram::serialization::interval_log::{IntervalLogIterator, LogEntry};

    use super::{Run, format_percentiles, intervals, percentiles};
    use crate::bench::delivery::Delivery;
    use crate::bench::run::tests::run;

    #[test]
    fn percentile_file_has_the_format_of_hdrhistogram() {
        let mut latency = Histogram::<u64>::new(3).unwrap();
        (1..=1_000).for_each(|ms| latency.record(ms * 1_000_000).unwrap());
        let text = format_percentiles(&latency);
        let rows: Vec<Vec<f64>> = text
            .lines()
            .skip(2)
            .take_while(|line| !line.starts_with('#'))
            .map(|line| line.split_whitespace().map(|cell| cell.parse().unwrap()).collect())
            .collect();
        assert!(text.starts_with("       Value     Percentile TotalCount 1/(1-Percentile)\n\n"), "{text}");
        let median = rows.iter().find(|row| row[1] == 0.5).unwrap();
        assert_eq!((median[0].round(), median[2], median[3]), (500.0, 500.0, 2.0));
        assert_eq!(rows.last().unwrap()[1..], [1.0, 1_000.0], "the last line has no fourth column");
        let footer: Vec<&str> = text.lines().filter(|line| line.starts_with("#[")).collect();
        assert!(
            footer[0].starts_with("#[Mean    =   500.") && footer[0].contains(", StdDeviation   ="),
            "{text}"
        );
        assert!(
            footer[1].contains("Total count    =         1000]")
                && footer[2].contains("SubBuckets     =         2048]")
        );
    }

    #[test]
    fn percentile_file_resolves_nanoseconds() {
        let mut latency = Histogram::<u64>::new(3).unwrap();
        latency.record(1_234).unwrap();
        assert!(format_percentiles(&latency).contains("\n    0.001234 "));
    }

    #[test]
    fn files_of_an_overload_say_not_valid() {
        let overload = Run { sent: 10, ..run() };
        assert!(!percentiles(&run()).contains("not valid"));
        assert!(percentiles(&overload).contains("\n#[not valid: the rate was missed"));
        let log = String::from_utf8(intervals(&[overload]).unwrap()).unwrap();
        assert!(log.contains("\n#[not valid: the rate was missed"), "{log}");
    }

    #[test]
    fn intervals_are_in_the_order_of_time() {
        let delivery = Delivery { node_id: 2, latency: run().latency };
        let log = intervals(&[Run { end_to_end: Some(delivery), ..run() }]).unwrap();
        let starts =
            Vec::from_iter(IntervalLogIterator::new(&log).filter_map(|entry| match entry.unwrap() {
                LogEntry::Interval(interval) => Some(interval.start_timestamp()),
                _ => None,
            }));
        assert!(starts.len() == 20 && starts.is_sorted(), "{starts:?}");
    }

    #[test]
    fn interval_log_can_be_read_back() {
        let mut run = run();
        run.label = "10%".to_owned();
        run.latency.record(Duration::from_millis(1_500), Duration::from_micros(700));
        let log = intervals(&[run]).unwrap();
        let mut seconds = 0;
        let mut all = Histogram::<u64>::new(3).unwrap();
        for entry in IntervalLogIterator::new(&log) {
            let LogEntry::Interval(interval) = entry.unwrap() else { continue };
            let bytes = data_encoding::BASE64.decode(interval.encoded_histogram().as_bytes()).unwrap();
            let histogram: Histogram<u64> = Deserializer::new().deserialize(&mut &bytes[..]).unwrap();
            assert_eq!(interval.tag().unwrap().as_str(), "10%");
            assert_eq!(interval.start_timestamp(), Duration::from_secs(1_000 + seconds));
            seconds += 1;
            all.add(histogram).unwrap();
        }
        assert_eq!((seconds, all.len()), (10, 2));
        assert!(all.equivalent(all.min(), 700_000) && all.equivalent(all.max(), 5_000_000));
    }
}
