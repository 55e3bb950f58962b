//! A program whose list of servers begins with a cluster id: the current id, or the id from before a restore.

use std::net::SocketAddr;
use std::rc::Rc;

use super::TIMEOUT;
use super::machine::Machine;
use tercet::{Cluster, Error, StartAt};

/// Makes one call, and checks that only the old id is refused.
pub fn check(machine: &Rc<Machine>, servers: &[SocketAddr]) -> Result<(), Error> {
    let old_id = machine.id_before_restore().filter(|_| machine.chance(500_000));
    let Some(id) = old_id.or_else(|| machine.cluster_id()) else { return Ok(()) };
    let addresses = Vec::from_iter(servers.iter().map(SocketAddr::to_string)).join(",");
    let cluster = Cluster::new(&format!("{id}@{addresses}"))?;
    let cluster = cluster.with_timeout(TIMEOUT).with_system(machine.system());

    // A control connection and a subscriber get the id in different messages.
    let result = match machine.chance(500_000) {
        true => cluster.last_offset().map(drop),
        false => cluster.subscribe(StartAt::Latest, "").map(drop),
    };
    match result {
        Ok(()) if old_id.is_some() => {
            let what = format!("a client of cluster {id} has used the restored cluster");
            machine.record.borrow_mut().fail("clients use only the cluster that they name", what);
            Ok(())
        }
        // The restore can also come during the call.
        Err(Error::WrongCluster { .. }) if machine.id_before_restore() == Some(id) => Ok(()),
        result => result,
    }
}
