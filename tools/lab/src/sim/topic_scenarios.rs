//! Scenarios about what nodes and gateways know of topics.

use std::rc::Rc;

use super::adjustments::{delete_soon, publish_little};
use super::cluster::Cluster;
use super::coverage::rare;
use super::net::Host;
use super::node::SimNode;
use super::plan::{Feature, Plan};
use super::profile::Profile;
use super::program::{Kind, Program};
use super::report::Violation;
use tercet::base::clock::{NS_PER_MS, NS_PER_S};
use tercet::base::ids::{LogIndex, Offset};
use tercet::base::prng::Prng;
use tercet::log::ListLimits;

const ADMIN: Host = 871;

pub(super) const TOPIC_SCENARIOS: &[Profile] = &[
    Profile {
        name: "kafka-topics",
        about: "a client creates and deletes a topic, while gateways crash, or can't read the tables or the archive",
        features: &[Feature::Kafka],
        adjust: publish_mostly_through_gateways,
        script: Some(create_and_delete_topics),
        reaches: &[rare::KAFKA_TOPIC_CREATED_AGAIN],
        ..Profile::PLAIN
    },
    Profile {
        name: "kafka-partitions",
        about: "a topic has a busy and a quiet partition, while gateways crash and retention deletes its events",
        features: &[Feature::Kafka],
        adjust: publish_mostly_through_gateways,
        script: Some(|cluster| {
            cluster.history.borrow_mut().kafka.has_partitions = true;
            cluster.run_for(20 * NS_PER_S)
        }),
        reaches: &["kafka_gap_passed", "trim"],
        ..Profile::PLAIN
    },
    Profile {
        name: "copied-lists",
        about: "a node loses its disk after retention has deleted events with many topic lists",
        adjust: |plan| {
            keep_all_lists(plan);
            plan.shape.lists.list_bytes = 1;
        },
        script: Some(replace_node_with_lists),
        reaches: &[rare::TOPIC_LISTS_COPIED],
        ..Profile::PLAIN
    },
];

fn keep_all_lists(plan: &mut Plan) {
    delete_soon(plan);
    publish_little(plan);
    // A node has no list for a segment that is deleted as soon as it ends.
    plan.shape.retention.iter_mut().for_each(|retention| retention.bytes = Some(1));
    plan.shape.lists = ListLimits { pause_ns: 100_000, ..ListLimits::default() };
}

fn publish_mostly_through_gateways(plan: &mut Plan) {
    keep_all_lists(plan);
    plan.publishers.truncate(1);
    plan.publishers[0].pause_ns = 100 * NS_PER_MS;
}

fn create_and_delete_topics(cluster: &mut Cluster) -> Result<(), Violation> {
    cluster.history.borrow_mut().kafka.has_admin = true;
    let prng = Prng::new(cluster.world.borrow().trace());
    let admin = Program::new((Kind::KafkaAdmin, ADMIN), cluster.shape.nodes, (&cluster.world, ADMIN), prng);
    let gateway = cluster.programs.iter().find(|program| program.record().kind == Kind::Gateway);
    admin.record_mut().sockets = Rc::clone(&gateway.expect("the profile has gateways").record().sockets);
    cluster.programs.push(admin);
    cluster.run_for(20 * NS_PER_S)?;
    let has_repeated =
        |cluster: &Cluster| cluster.programs.last().is_some_and(|admin| admin.record().checks > 1);
    // The faults of the gateways can leave the client little time.
    cluster.advance(cluster.now_ns() + 200 * NS_PER_S, has_repeated)?;
    cluster.reach("a second deletion", has_repeated)?;
    cluster.coverage.count(rare::KAFKA_TOPIC_CREATED_AGAIN);
    Ok(())
}

fn replace_node_with_lists(cluster: &mut Cluster) -> Result<(), Violation> {
    const PROMISE: &str = "a new voter has the old topic lists";
    let last = cluster.nodes.len() - 1;
    let find_first_list = |cluster: &Cluster, place: usize| {
        cluster.nodes[place].serving()?.reader.lists().find(Offset(1), LogIndex(u64::MAX))
    };
    cluster.reach("many deleted events", |cluster| {
        let has_deleted =
            |node: &SimNode| node.serving().is_some_and(|it| it.reader.first_stored() > Offset(600));
        cluster.all_nodes_vote() && cluster.nodes.iter().all(has_deleted)
    })?;
    let now_ns = cluster.now_ns();
    cluster.adversary.replace_disk(now_ns, &mut cluster.nodes, last, &cluster.shape);
    let count_voters = |cluster: &Cluster| {
        cluster.nodes[0].serving().map(|it| it.batcher.configurations().newest().voters.len())
    };
    let is_learner = |cluster: &Cluster| count_voters(cluster) == Some(last);
    cluster.watch(60 * NS_PER_S, is_learner)?;
    cluster.reach("a learner", is_learner)?;
    let has_vote_again = |cluster: &Cluster| count_voters(cluster) > Some(last);
    cluster.watch(60 * NS_PER_S, has_vote_again)?;
    cluster.reach("its promotion", has_vote_again)?;
    let first = find_first_list(cluster, 0).expect("the other nodes have all lists");
    // The last one can still be on its way.
    let copied = find_first_list(cluster, last);
    if copied.is_none_or(|copied| copied.first_offset > first.next_offset) {
        return Err(Violation::new(PROMISE, format!("its first one is {copied:?}")));
    }
    cluster
        .expect(PROMISE, "its first one differs", |cluster| find_first_list(cluster, last) == Some(first))?;
    cluster.coverage.count(rare::TOPIC_LISTS_COPIED);
    Ok(())
}
