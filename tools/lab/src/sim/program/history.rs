//! Programs that check what readers learn of the past: of erased rows, and of wrong clocks.

use std::time::{Duration, UNIX_EPOCH};

use super::erase::wait_until_applied;
use super::machine::Machine;
use crate::sim::invariants::FILLER as TABLE;
use tercet::base::clock::NS_PER_MS;
use tercet::entry::FOREVER_NS;
use tercet::ops::erase::Target;
use tercet::protocol::archive::ArchiveChange;
use tercet::protocol::erased::Erased;
use tercet::{Cluster, Error, StartAt};

const WAIT: Duration = Duration::from_millis(300);

fn is_running(machine: &Machine) -> bool {
    machine.check().is_ok() && !machine.record.borrow().is_stopping
}

/// Waits until the log has deleted all events so far.
fn wait_for_trim(machine: &Machine, cluster: &Cluster) -> Result<(), Error> {
    let last_offset = cluster.last_offset()?.unwrap_or(0);
    while is_running(machine) && cluster.archive_state()?.log_start.0 <= last_offset {
        machine.sleep(100 * NS_PER_MS);
    }
    Ok(())
}

/// Erases the delete of a kept row. It returns as a watcher before the trim, and after it.
pub fn erase_row(machine: &Machine, cluster: &Cluster) -> Result<(), Error> {
    cluster.change_archive(ArchiveChange::Keep { pattern: TABLE, age_ns: FOREVER_NS, may_delete: false })?;
    let mut table = cluster.table(TABLE)?;
    table.put("ada", "admin")?;
    let deleted_at = table.delete("ada")?;
    cluster.change_archive(ArchiveChange::erase(Erased::All.hash(TABLE)))?;
    table.put("bob", "guest")?;
    wait_until_applied(machine, cluster, Target { topic: TABLE, erased: Erased::All })?;
    watch_from(machine, cluster, deleted_at)?;
    wait_for_trim(machine, cluster)?;
    watch_from(machine, cluster, deleted_at)?;
    machine.record.borrow_mut().checks += 1;
    Ok(())
}

fn watch_from(machine: &Machine, cluster: &Cluster, deleted_at: u64) -> Result<(), Error> {
    let watcher = cluster.subscribe_to_changes(StartAt::Offset(deleted_at), TABLE, b"");
    match watcher.and_then(|mut watcher| Ok(watcher.next(WAIT)?.map(|event| event.offset))) {
        Ok(Some(offset)) if offset > deleted_at => {
            let what = format!("it has passed the delete at offset {deleted_at}, and got {offset}");
            machine.record.borrow_mut().fail("a watcher stops at an erased change", what);
            Ok(())
        }
        Ok(_) | Err(Error::Trimmed { .. }) => Ok(()),
        Err(error) => Err(error),
    }
}

/// Reads a log that is never trimmed, and asks the leader for each step back of the times.
pub fn check_clock_steps(machine: &Machine, cluster: &Cluster) -> Result<(), Error> {
    let mut subscriber = cluster.subscribe(StartAt::Earliest, "")?;
    let mut previous_ns = 0;
    while is_running(machine) {
        let Some(event) = subscriber.next(WAIT)? else { continue };
        if event.written_unix_ns < previous_ns {
            let checked = cluster.check_clocks(UNIX_EPOCH + Duration::from_nanos(previous_ns));
            let mut record = machine.record.borrow_mut();
            match checked {
                Err(error) => record.checks += u64::from(matches!(error, Error::WrongClock { .. })),
                Ok(()) => record
                    .fail("a read by time fails at a wrong clock", format!("not at offset {}", event.offset)),
            }
        }
        previous_ns = event.written_unix_ns;
    }
    Ok(())
}
