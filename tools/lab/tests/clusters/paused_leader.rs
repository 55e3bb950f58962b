//! A pitfall that needs real processes: a leader that is paused with SIGSTOP.

use rustix::process::Signal;
use tercet::protocol::client::{ClientMessage, CommitAnswer, Purpose, ServerMessage};

use crate::cluster::TestCluster;
use crate::raw::RawClient;

/// The resumed leader may read the new term from its sockets before the query. Then it steps down before it could
/// answer wrongly. `lab/agents/reads.rs` tests a leader that receives only the query.
#[test]
fn pitfall_45_paused_leader_returns_no_stale_read() {
    let cluster = TestCluster::start(3);
    cluster.publish("before\n");
    cluster.wait_in_sync();
    let old = cluster.leader();
    let mut client = RawClient::connect(cluster.nodes[old].client, Purpose::Control);
    cluster.nodes[old].signal(Signal::STOP);
    // The query waits in the socket while the others elect a new leader and commit an event.
    client.send(&ClientMessage::CommitQuery { request_id: 7, leader_required: true });
    cluster.publish("meanwhile\n");
    cluster.nodes[old].signal(Signal::CONT);
    let answered = client.receive(|message| match message {
        ServerMessage::CommitReply { request_id: 7, answer: CommitAnswer::Committed { last_offset, .. } } => {
            Some(Some(last_offset.0))
        }
        ServerMessage::CommitReply { request_id: 7, .. } => Some(None),
        _ => None,
    });
    assert!(answered.is_none_or(|offset| offset >= 2), "a stale read: {answered:?}");
    cluster.assert_events(b"before\nmeanwhile\n");
}
