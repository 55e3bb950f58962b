//! Reads all events back and compares them with the acknowledgements.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use tercet::{Cluster, StartAt, StoredEvent};

use super::cluster::TIMEOUT;
use super::error::{LabError, LabResult};
use super::interrupt::Interrupt;

const WAIT: Duration = Duration::from_millis(100);

/// Reads the events of a topic (`""` for all topics) from one node, up to and including `end`.
///
/// # Errors
/// The subscriber failed, made no progress within [`TIMEOUT`], or was interrupted.
pub fn read(
    server: SocketAddr,
    topic: &str,
    end: u64,
    interrupt: &Interrupt,
    on_event: impl FnMut(&StoredEvent<'_>),
) -> LabResult<()> {
    read_from(Cluster::at(&[server])?, topic, StartAt::Earliest, end, interrupt, on_event)
}

/// Like [`read`], but begins at `from`, and uses a client that knows only one node.
///
/// # Errors
/// As [`read`].
pub fn read_from(
    cluster: Cluster,
    topic: &str,
    from: StartAt,
    end: u64,
    interrupt: &Interrupt,
    mut on_event: impl FnMut(&StoredEvent<'_>),
) -> LabResult<()> {
    let cluster = cluster.with_timeout(TIMEOUT);
    let mut subscriber = cluster.subscribe(from, topic)?;
    let mut moved = (Instant::now(), subscriber.position());
    while subscriber.position().offset <= end {
        interrupt.check()?;
        let mut wait = WAIT;
        while let Some(event) = subscriber.next(wait)?.filter(|event| event.offset <= end) {
            on_event(&event);
            wait = Duration::ZERO;
        }
        if subscriber.position() != moved.1 {
            moved = (Instant::now(), subscriber.position());
        } else if moved.0.elapsed() > TIMEOUT {
            return Err(LabError::Failed(format!(
                "a node delivered nothing after offset {} for {TIMEOUT:?}; expected events up to {end}",
                moved.1
            )));
        }
    }
    Ok(())
}
