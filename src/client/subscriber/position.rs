//! [`Position`]: an offset with its cluster's id, so that a stored offset can't be used in another cluster by mistake.

use std::fmt;

use tercet_core::base::ids::ClusterId;

/// The place of an event in the log of one cluster. Store it as text, and continue there later:
///
/// ```no_run
/// # use std::time::Duration;
/// # use tercet::{Cluster, Position, StartAt};
/// # let cluster = Cluster::new("127.0.0.1:9001")?;
/// # let mut subscriber = cluster.subscribe(StartAt::Earliest, "")?;
/// while let Some(event) = subscriber.next(Duration::from_secs(1))? {
///     println!("{}", event.offset);
///     // With a new file, a crash leaves the old position or the new one.
///     std::fs::write("position.new", subscriber.position().to_string()).expect("the disk works");
///     std::fs::rename("position.new", "position").expect("the disk works");
/// }
/// let position: Position = std::fs::read_to_string("position").expect("the disk works").parse()?;
/// let subscriber = cluster.subscribe(StartAt::Position(position), "")?;
/// # Ok::<(), tercet::Error>(())
/// ```
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Position {
    /// The cluster. Each new cluster has its own id, also one that was restored from a backup. That one accepts a position of its origin up to
    /// the end of the backup.
    pub cluster_id: ClusterId,
    /// The offset, from 1.
    pub offset: u64,
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.cluster_id, self.offset)
    }
}
