//! Saves orders and invoices as files, in batches: `TERCET_SERVERS=127.0.0.1:9001 cargo run --example archive -- DIRECTORY`

use std::error::Error;
use std::path::{Path, PathBuf};
use std::time::Duration;

use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use tercet::{Cluster, StartAt};

fn main() -> Result<(), Box<dyn Error>> {
    let directory = PathBuf::from(std::env::args().nth(1).ok_or("usage: archive DIRECTORY")?);
    std::fs::create_dir_all(&directory)?;
    let cluster = Cluster::new(&std::env::var("TERCET_SERVERS")?)?;
    let mut events = cluster.consumer_of("archive", StartAt::Earliest, &["orders.*", "invoices"])?;

    let waker = events.waker();
    let mut signals = Signals::new([SIGTERM, SIGINT])?;
    std::thread::spawn(move || signals.forever().next().map(|_| waker.wake()));
    loop {
        let ended = events.run_batch(100, Duration::from_millis(50), |batch| {
            let rows: Vec<_> = batch.events().map(|event| (event.offset, event.body)).collect();
            insert(&directory, &rows) // after a crash, some rows come again
        });
        match ended {
            Err(error) if error.is_temporary() => eprintln!("archive: {error}"),
            ended => return Ok(ended?),
        }
    }
}

/// Takes the place of a database. The offset is the key, so a row that comes again changes nothing.
fn insert(directory: &Path, rows: &[(u64, &[u8])]) -> Result<(), Box<dyn Error>> {
    Ok(rows.iter().try_for_each(|(offset, body)| std::fs::write(directory.join(offset.to_string()), body))?)
}
