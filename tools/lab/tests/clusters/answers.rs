//! The answers of followers in a `memory` cluster (decision 0036).

use tercet::base::ids::Sequence;
use tercet::entry::Durability;
use tercet::protocol::client::{ClientMessage, ProducerOpened, Purpose, ServerMessage};

use crate::cluster::{TestCluster, wait_for};
use crate::raw::RawClient;

/// Returns the sequences and offsets of all acknowledgements that the node has sent so far.
fn take_answers(client: &mut RawClient) -> Vec<(u64, u64)> {
    let mut answers = Vec::new();
    client.send(&ClientMessage::Ping { request_id: 1 });
    client.receive(|message| {
        if let ServerMessage::PublishAck(ack) = &message {
            for run in ack.runs.iter() {
                answers.extend((run.first_sequence.0..).zip(run.first_offset.0..).take(run.count as usize));
            }
        }
        matches!(message, ServerMessage::Pong { .. }).then_some(())
    });
    answers
}

#[test]
fn follower_answers_only_the_present_epoch() {
    let mut cluster = TestCluster::start_with(3, |settings| settings.log.durability = Durability::Memory);
    cluster.publish("first\n");
    let leader = cluster.leader();
    // Now each commit needs the remaining follower.
    cluster.nodes[(leader + 2) % 3].kill();
    let connect = |place| RawClient::connect(cluster.server(place).parse().unwrap(), Purpose::Publisher);
    let ask = |opened: &ProducerOpened| {
        let mut client = connect((leader + 1) % 3);
        client.send(&ClientMessage::AwaitAnswers { producer_id: opened.producer_id, epoch: opened.epoch });
        client
    };
    let mut fenced = ask(&connect(leader).open_producer("p"));
    let mut publisher = connect(leader);
    let opened = publisher.open_producer("p");
    let mut present = ask(&opened);

    let mut of_leader = Vec::new();
    let mut of_follower = Vec::new();
    wait_for("ten answers of the follower", || {
        let sequence = of_leader.len() as u64 + 1;
        publisher.publish(&opened, Sequence(sequence), &["x".to_owned()]);
        of_leader.push((sequence, publisher.acks(1)[0].first_offset.0));
        of_follower.extend(take_answers(&mut present));
        (of_follower.len() >= 10).then_some(())
    });
    assert!(of_follower.iter().all(|answer| of_leader.contains(answer)), "{of_follower:?} {of_leader:?}");
    assert_eq!(take_answers(&mut fenced), []);
}
