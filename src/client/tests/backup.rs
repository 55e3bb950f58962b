//! Copying a checkpoint of several parts.

use std::assert_matches;

use super::fake::FakeCluster;
use super::wait_for_end;
use crate::Error;

fn read_checkpoint(sent: &'static [u8]) -> Result<Vec<u8>, Error> {
    let cluster = FakeCluster::start(2);
    cluster.state().checkpoint = sent;
    // The client learns the leader's address from the follower, so it is connected to both.
    let client = crate::Cluster::at(&cluster.addresses[1..])?.with_timeout(super::FOREVER);
    wait_for_end(move || client.log_source()?.read_checkpoint())
}

#[test]
fn leader_sends_the_checkpoint_that_followers_lack() {
    assert_eq!(read_checkpoint(b"abc").unwrap(), b"abc");
}

#[test]
fn checkpoint_that_never_completes_is_an_error() {
    assert_matches!(read_checkpoint(b"ab"), Err(Error::NotReady { .. }));
}
