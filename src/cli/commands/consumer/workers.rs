//! Formats the table of workers for `tercet consumer show`: the programs that use a consumer, their partitions, and how far each is
//! behind.

use tercet_client::WorkerStatus;
use tercet_core::base::units::age_text;

use crate::terminal::output;

pub fn to_table(workers: &[WorkerStatus], is_shared: bool) -> String {
    let none = || "-".to_owned();
    let to_cells = |worker: &WorkerStatus| {
        let has_partitions = !worker.partitions.is_empty();
        vec![
            worker.address.clone(),
            match worker.last_partition {
                Some(last) if is_shared && worker.events_behind > 0 => {
                    format!("{} (partition {last})", worker.events_behind)
                }
                Some(_) => worker.events_behind.to_string(),
                None => none(),
            },
            worker.time_behind.map_or_else(none, age_text),
            worker.event.map_or_else(none, |(offset, time)| format!("{offset} for {}", age_text(time))),
            match (has_partitions, is_shared) {
                (false, _) => "none (stands by)".to_owned(),
                (true, false) => "all".to_owned(),
                (true, true) => ranges(&worker.partitions),
            },
        ]
    };
    let head =
        ["WORKER", "EVENTS BEHIND", "TIME BEHIND", "HANDLES EVENT", "PARTITIONS"].map(str::to_owned).to_vec();
    output::table(&std::iter::once(head).chain(workers.iter().map(to_cells)).collect::<Vec<_>>())
}

/// Such as `0-7,12`.
fn ranges(partitions: &[u8]) -> String {
    let text = |range: &[u8]| match range {
        [first, .., last] => format!("{first}-{last}"),
        _ => range[0].to_string(),
    };
    partitions.chunk_by(|one, next| one + 1 == *next).map(text).collect::<Vec<_>>().join(",")
}
