//! Members of groups, and their offsets.

use serde_json::Value;

use super::Gateway;
use super::raw::batch;
use crate::cluster::{TestCluster, run, wait_for};

const QUICK: &str = "-X session.timeout.ms=3000 -X heartbeat.interval.ms=200 \
                     -X fetch.wait.max.ms=100 -X auto.offset.reset=earliest -u";

fn consumer(cluster: &TestCluster, name: &str) -> Value {
    run(&["consumer", "show", "--servers", &cluster.servers(), name, "--json"]).expect_code(0).json()
}

/// The number of topics of each member, if the group is stable.
pub(super) fn assigned(gateway: &Gateway, group: &str) -> Option<Vec<i32>> {
    let mut client = gateway.connect();
    client
        .send(&super::raw::request(tercet::kafka::wire::Api::DescribeGroups, 0, |w| w.i32(1).string(group)));
    client.receive(|r| {
        let _ = r.take(6)?;
        let _ = r.string()?;
        let state = r.string()?;
        let _ = r.string()?;
        let _ = r.string()?;
        let assignments =
            r.array(|r| Ok((r.string()?, r.string()?, r.string()?, r.bytes()?, r.bytes()?).4))?;
        let topics = |bytes: &&[u8]| tercet::kafka::wire::Reader::new(&bytes[2..]).i32();
        (state == "Stable").then(|| assignments.iter().map(topics).collect()).transpose()
    })
}

#[test]
fn members_share_topics_and_take_over() {
    let cluster = TestCluster::start(1);
    let mut gateways = Gateway::start_two(&cluster);
    let group = gateways[0].own_name();
    let mut client = gateways[0].connect();
    assert_eq!(["a", "b"].map(|topic| client.create_divided(topic, 1)), [Ok(()); 2]);
    let options = format!("-G {group} {QUICK} -X partition.assignment.strategy=roundrobin");
    let [killed, survivor] = [0, 1].map(|place| gateways[place].spawn_kcat(&format!("{options} a b")));
    wait_for("a topic for each member", || (assigned(&gateways[0], &group)? == [1, 1]).then_some(()));
    let mut publish_and_wait = |value: &str| {
        for topic in ["a", "b"] {
            let offset = client.produce(topic, &batch(&[value])).expect("an offset");
            wait_for("a commit", || (client.committed(&group, topic) == Ok(offset + 1)).then_some(()));
        }
    };
    publish_and_wait("first");
    killed.signal(rustix::process::Signal::KILL);
    assert_eq!(killed.wait().text(), "first\n");
    publish_and_wait("second");
    survivor.signal(rustix::process::Signal::KILL);
    assert_eq!(survivor.wait().text(), "first\nsecond\nsecond\n");

    // The group moves to the other gateway.
    gateways[0].kill();
    gateways[1].restart();
    gateways[1].connect().produce("a", &batch(&["third"])).expect("an offset");
    assert_eq!(gateways[1].kcat(&format!("{options} -e a b"), ""), "third\n");
}

#[test]
fn only_the_coordinator_answers() {
    let cluster = TestCluster::start(1);
    let [mut first, second] = Gateway::start_two(&cluster);
    let group = first.own_name();
    let mut client = second.connect();
    wait_for("a refusal", || (client.committed(&group, "t") == Err(16)).then_some(()));
    first.kill();
    wait_for("an answer", || (client.committed(&group, "t") == Ok(-1)).then_some(()));
    second.wait_log(&format!("gateway {} is down", first.address));
    let named = [group];
    assert_eq!([None, Some(&named[..])].map(|topics| client.metadata(topics, false).0.len()), [1, 2]);
}

#[test]
fn first_join_only_gets_an_id() {
    let cluster = TestCluster::start(1);
    let gateway = Gateway::start(&cluster);
    let join = |id: &str| {
        let mut client = gateway.connect();
        client.send(&super::raw::request(tercet::kafka::wire::Api::JoinGroup, 4, |w| {
            w.string("g")
                .i32(600_000)
                .i32(600_000)
                .string(id)
                .string("consumer")
                .i32(1)
                .string("range")
                .bytes(b"")
        }));
        client.receive(|r| {
            Ok(((r.i32()?, r.i16()?, r.i32()?).1, (r.string()?, r.string()?, r.string()?).2.to_owned()))
        })
    };
    // The group doesn't wait for the first one.
    let [(lost, _), (code, id)] = [join(""), join("")];
    assert_eq!((lost, code, join("unknown").0), (79, 79, 25));
    assert_eq!(join(&id), (0, id));
}

#[test]
fn first_commit_does_not_undo_that_of_another_gateway() {
    let cluster = TestCluster::start(1);
    cluster.publish("1\n2\n3\n");
    let gateways = [Gateway::start(&cluster), Gateway::start(&cluster)];
    let [mut one, mut other] = gateways.each_ref().map(Gateway::connect);
    let members = [one.join("g"), other.join("g")];
    assert_eq!([one.committed("g", "t"), other.committed("g", "t")], [Ok(-1); 2]);
    assert_eq!(
        [other.commit("g", &members[1], "t", 4), one.commit("g", &members[0], "t", 2)],
        [Ok(()), Err(25)]
    );
    assert_eq!(one.committed("g", "t"), Ok(4));
    gateways[0].wait_log("give all gateways the same --gateways");
}

#[test]
fn offsets_are_positions_of_consumers() {
    let cluster = TestCluster::start(1);
    let gateway = Gateway::start(&cluster);
    let mut client = gateway.connect();
    let tool = (-1, String::new());
    let name = "kafka/my%20group/t";
    cluster.publish("1\n2\n3\n");
    assert_eq!(client.committed("my group", "t"), Ok(-1));
    for offset in [3, 2] {
        assert_eq!(client.commit("my group", &tool, "t", offset), Ok(()));
        assert_eq!(consumer(&cluster, name)["position"], offset);
    }
    assert_eq!(client.commit("my group", &tool, "t", 5), Err(1));
    assert_eq!(client.commit(&"g".repeat(240), &tool, "t", 1), Err(24));

    let member = client.join("my group");
    assert_eq!(client.commit("my group", &tool, "t", 1), Err(25));
    assert_eq!(client.committed("my group", "t"), Ok(2));
    run(&["consumer", "reset", "--servers", &cluster.servers(), name, "--to", "earliest"]).expect_code(0);
    assert_eq!(client.commit("my group", &member, "t", 3), Err(25), "it must not overwrite the reset");
    let member = client.join("my group");
    assert_eq!(client.committed("my group", "t"), Ok(1));

    // At the end of its topic, the group passes events of other topics.
    assert_eq!(client.produce("other", &batch(&["4", "5"])), Ok(4));
    assert_eq!(client.list_offset("t", -1), Ok(4));
    assert_eq!(client.commit("my group", &member, "t", 4), Ok(()));
    assert_eq!(
        (consumer(&cluster, name)["position"].as_u64(), client.committed("my group", "t")),
        (Some(6), Ok(4))
    );
    // Clients repeat their last commit, also when the next event has arrived.
    cluster.publish("6\n");
    assert_eq!(client.list_offset("t", -1), Ok(7));
    assert_eq!(client.commit("my group", &member, "t", 4), Ok(()));
    assert_eq!(client.committed("my group", "t"), Ok(6));
}

mod deep {
    use std::collections::BTreeSet;

    use rustix::process::Signal;

    use tercet::kafka::wire::Api;

    use super::super::raw::request;
    use super::super::{delete_up_to, with_short_retention};
    use super::{Gateway, QUICK, TestCluster, batch, consumer, run, wait_for};
    use crate::cluster::signal_pid;

    #[test]
    fn idle_members_notice_a_reset() {
        let cluster = TestCluster::start(1);
        let gateway = Gateway::start(&cluster);
        cluster.publish("one\n");
        let mut client = gateway.connect();
        let member = client.join("g");
        assert_eq!(client.commit("g", &member, "t", 2), Ok(()));
        run(&["consumer", "reset", "--servers", &cluster.servers(), "kafka/g/t", "--to", "earliest"])
            .expect_code(0);
        let heartbeat = request(Api::Heartbeat, 0, |w| w.string("g").i32(member.0).string(&member.1));
        wait_for("UNKNOWN_MEMBER_ID", || (client.ask(&heartbeat) == Err(25)).then_some(()));
        client.join("g");
        assert_eq!(client.committed("g", "t"), Ok(1));
    }

    #[test]
    fn stopped_group_continues_after_other_topics_are_deleted() {
        let cluster = with_short_retention(1, 0);
        let mut gateway = Gateway::start_without_strict_topics(&cluster);
        assert_eq!(gateway.connect().produce("quiet", &batch(&["first"])), Ok(1));
        assert_eq!(gateway.connect().commit("g", &(-1, String::new()), "quiet", 2), Ok(()));
        gateway.kill();
        delete_up_to(&cluster, 2);
        gateway.restart();
        let mut client = gateway.connect();
        let reached = gateway.try_kcat("-C -t quiet -o 2 -e", "").expect_code(0).stderr;
        assert!(reached.contains("Reached end") && !reached.contains("offset 2:"), "{reached}");
        let new = client.produce("quiet", &batch(&["new"])).expect("an offset");
        let earliest = client.list_offset("quiet", -2).expect("an offset");
        assert!(client.committed("g", "quiet").is_ok_and(|offset| (earliest..=new).contains(&offset)));
        let position = || consumer(&cluster, "kafka/g/quiet")["position"].as_i64();
        wait_for("a position in the log", || (position() >= Some(earliest)).then_some(()));
    }

    #[test]
    fn group_reads_everything_while_leaders_and_gateways_fail() {
        let mut cluster = with_short_retention(3, 256 << 20);
        let mut gateways = Gateway::start_two(&cluster);
        let group = gateways[0].own_name();
        let servers = cluster.servers();
        let options = format!(
            "-b {},{} -G {group} {QUICK} -E -X socket.timeout.ms=4000",
            gateways[0].address, gateways[1].address
        );
        assert_eq!(gateways[0].connect().create_divided("orders", 1), Ok(()));
        let reader = gateways[0].spawn_kcat(&format!("{options} orders"));
        let mut sent = 0;
        let mut publish_and_wait = |cluster: &TestCluster| {
            let lines: String = (sent..sent + 100).map(|number| format!("{number}\n")).collect();
            sent += 100;
            let mut publisher =
                crate::cluster::spawn(&["publish", "--servers", &servers, "--topic", "orders"]);
            publisher.feed(lines.as_bytes());
            publisher.wait().expect_code(0);
            let end = super::super::offsets(cluster, "orders").pop();
            let name = format!("kafka/{group}/orders");
            wait_for("a commit", || {
                let shown = run(&["consumer", "show", "--servers", &servers, &name, "--json"]);
                (!shown.text().is_empty() && shown.json()["position"].as_u64() > end).then_some(())
            });
            end.expect("an offset")
        };
        let first = publish_and_wait(&cluster);
        delete_up_to(&cluster, first);
        for signal in [Signal::STOP, Signal::KILL] {
            let leader = cluster.leader();
            let pids = [gateways[0].child.id(), cluster.nodes[leader].pid()];
            pids.into_iter().for_each(|pid| signal_pid(pid, signal));
            publish_and_wait(&cluster);
            if signal == Signal::STOP {
                pids.into_iter().for_each(|pid| signal_pid(pid, Signal::CONT));
            } else {
                gateways[0].restart();
                cluster.nodes[leader].kill();
                cluster.nodes[leader].start();
            }
            publish_and_wait(&cluster);
        }
        reader.signal(Signal::KILL);
        let read: BTreeSet<u32> =
            reader.wait().text().lines().map(|line| line.parse().expect("a number")).collect();
        assert!(read.into_iter().eq(0..500));
    }

    #[test]
    fn position_in_the_newer_half_follows_a_log_with_an_age() {
        let cluster = TestCluster::start_with(1, |settings| {
            settings.log.retention_age_ns = Some(3600 * tercet::base::clock::NS_PER_S)
        });
        let mut gateway = Gateway::start(&cluster);
        assert_eq!(gateway.connect().produce("burst", &batch(&["record"; 10])), Ok(1));
        assert_eq!(gateway.connect().commit("g", &(-1, String::new()), "burst", 11), Ok(()));
        cluster.publish("other\n");
        // The first check of a gateway doesn't wait for half of the age.
        gateway.restart();
        let position = || consumer(&cluster, "kafka/g/burst")["position"].as_u64();
        wait_for("a later position", || (position() > Some(11)).then_some(()));
    }

    #[test]
    fn quiet_topic_holds_no_segment() {
        let cluster = with_short_retention(1, 64 << 20);
        let mut gateway = Gateway::start(&cluster);
        let mut client = gateway.connect();
        let name = "kafka/g/quiet";
        let member = client.join("g");
        assert_eq!(client.produce("quiet", &batch(&["first"])), Ok(1));
        assert_eq!(client.commit("g", &member, "quiet", 2), Ok(()));
        let fill = |megabytes: usize, offset: u64| {
            cluster.publish([&[b'x'; 1_000_000][..], b"\n"].concat().repeat(megabytes));
            wait_for("retention", || {
                cluster.publish("tick\n");
                (cluster.status()[0]["first_offset"].as_u64() > Some(offset)).then_some(())
            });
        };
        // This is within the slack, so retention waits until the position has moved.
        fill(35, 2);
        assert_eq!(consumer(&cluster, name)["deleted_unread"], 0);
        let status = run(&["status", "--servers", &cluster.servers()]).expect_code(0);
        assert!(!(status.text() + &status.stderr).contains("consumer"), "{}{}", status.text(), status.stderr);

        gateway.restart();
        let mut client = gateway.connect();
        let end = client.list_offset("quiet", -1).expect("an offset");
        assert!(client.committed("g", "quiet").is_ok_and(|offset| offset >= end), "no lag");
        wait_for("the end for an old reader", || (client.fetch("quiet", 2) == Ok((vec![], 2))).then_some(()));

        let unread = client.produce("quiet", &batch(&["unread"])).expect("an offset");
        fill(110, unread as u64);
        let offset = client.committed("g", "quiet").expect("an offset") as u64;
        let fetched = wait_for("an error", || client.fetch("quiet", offset).err());
        assert_eq!(fetched, 1);
    }
}
