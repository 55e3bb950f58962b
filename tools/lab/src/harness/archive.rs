//! Keeps a topic, so that a check reads its events from the archives.

use tercet::Event;
use tercet::entry::FOREVER_NS;
use tercet::protocol::archive::{ArchiveChange, MemberArchive};

use super::cluster::{Cluster, TIMEOUT};
use super::error::LabResult;

/// Keeps the topics of this pattern for ever.
///
/// # Errors
/// There is no leader in time.
pub fn keep(cluster: &Cluster, pattern: &str) -> LabResult<()> {
    let change = ArchiveChange::Keep { pattern, age_ns: FOREVER_NS, may_delete: false };
    Ok(cluster.client()?.change_archive(change)?)
}

/// Waits until each node has a whole archive, and no file of its log has an event up to `last`. It publishes events of another topic
/// meanwhile, so that the segments end.
///
/// # Errors
/// This takes longer than twice [`TIMEOUT`].
pub fn wait_until_only_archived(cluster: &Cluster, last: u64) -> LabResult<()> {
    let client = cluster.client()?;
    let mut publisher = client.anonymous_publisher()?;
    let is_ready =
        |member: &MemberArchive| member.report.first_stored.0 > last && member.report.count_missing() == 0;
    cluster.until("the logs delete the events that the archives keep", 2 * TIMEOUT, |_| {
        publisher.publish(Event::new("filler", ""))?;
        Ok(client.archive_state()?.members.iter().all(is_ready).then_some(()))
    })
}
