//! Topics with several partitions.

use tercet::Event;

use super::raw::{batch, stamped};
use super::{Gateway, bodies};
use crate::cli::archive::{client, tercet};
use crate::cluster::{TestCluster, unused_address, wait_for};

fn values(records: Vec<(u64, String)>) -> Vec<String> {
    records.into_iter().map(|(_, value)| value).collect()
}

#[test]
fn count_is_set_and_raised() {
    let cluster = TestCluster::start(1);
    let [first, second] = Gateway::start_two(&cluster);
    let mut one = first.connect();
    let mut other = second.connect();
    assert_eq!([0, 65, 2].map(|count| one.create_divided("t", count)), [Err(37), Err(37), Ok(())]);
    assert_eq!(other.partitions("t"), Ok(vec![0; 2]));
    assert_eq!((other.produce("t:2", &batch(&["a"])), other.fetch("t:2", 1)), (Err(3), Err(3)));
    assert_eq!([2, 65, 64].map(|count| one.raise("t", count)), [Err(37), Err(37), Ok(())]);
    assert_eq!(one.raise("missing", 2), Err(3));
    assert!(other.produce("t:63", &batch(&["a"])).is_ok());
    assert_eq!(other.partitions("t"), Ok(vec![0; 64]));
}

#[test]
fn partitions_need_strict_topics_and_all_gateways() {
    let cluster = TestCluster::start(1);
    let lenient = Gateway::start_without_strict_topics(&cluster);
    assert_eq!([2, 1].map(|count| lenient.connect().create_divided("t", count)), [Err(44), Ok(())]);
    let addresses = [unused_address(), unused_address()];
    let options = ["--allow-publish", "--gateways", &addresses.join(",")];
    let first = Gateway::start_at(&cluster, &addresses[0], &options);
    assert_eq!(first.connect().raise("t", 2), Err(7));
    let _second = Gateway::start_at(&cluster, &addresses[1], &options);
    wait_for("the other's answer", || first.connect().raise("t", 2).ok());
}

#[test]
fn each_partition_has_its_own_records_and_positions() {
    let cluster = TestCluster::start(1);
    let gateway = Gateway::start(&cluster);
    let mut client = gateway.connect();
    assert_eq!(client.create_divided("t", 3), Ok(()));
    cluster.publish("native\n");
    let batches = [("t:1", 0, "a"), ("t:0", 0, "b"), ("t:1", 1, "c"), ("t:1", 0, "a")];
    let offsets = batches.map(|(to, sequence, value)| client.produce(to, &stamped(sequence, &[value])));
    assert_eq!(offsets, [Ok(3), Ok(4), Ok(5), Ok(3)]);
    assert_eq!(bodies(&cluster, "t"), ["native", "a", "b", "c"]);
    for (partition, expected) in [(0, "native,b,"), (1, "a,c,"), (2, "")] {
        assert_eq!(gateway.kcat(&format!("-C -t t -p {partition} -e -f %s%h,"), ""), expected);
    }
    assert_eq!(["t:0", "t:1", "t:2"].map(|of| client.list_offset(of, 1)), [Ok(2), Ok(3), Ok(-1)]);

    // These share one read of the topic.
    let mut from = [("t:0", 1), ("t:1", 4)];
    let mut read = [const { Vec::new() }; 2];
    wait_for("all records", || {
        for (place, fetched) in client.fetch_all(&from).into_iter().enumerate() {
            read[place].extend(fetched.expect("records").0);
            from[place].1 = read[place].last().map_or(from[place].1, |(offset, _)| offset + 1);
        }
        (from[1].1 > 5).then_some(())
    });
    assert_eq!(read.map(values), [&["native", "b"][..], &["c"]]);

    assert_eq!(client.commit("g", &(-1, String::new()), "t:1", 4), Ok(()));
    assert_eq!(["t:0", "t:1", "t:3"].map(|of| client.committed("g", of)), [Ok(-1), Ok(4), Err(3)]);
    tercet(&cluster, "consumer show kafka/g/t:1").expect_code(0);
}

#[test]
fn partition_ends_after_its_last_record() {
    let cluster = TestCluster::start(1);
    let mut gateway = Gateway::start(&cluster);
    let mut user = gateway.connect();
    assert_eq!(user.create_divided("t", 3), Ok(()));
    let quiet_end = user.produce("t:1", &batch(&["quiet"])).unwrap() + 1;
    let mut gaps = client(&cluster).table("kafka/gaps").unwrap();
    // The ends come from a search, from the gateway's memory, and from the stored gaps.
    for round in 0..3 {
        if round == 2 {
            gateway.restart();
            wait_for("a scan", || gaps.get("t").ok()?);
            user = gateway.connect();
        }
        let busy_end = user.produce("t:0", &batch(&["busy"; 3000])).unwrap() + 3000;
        let ends = ["t:0", "t:1", "t:2"].map(|of| user.list_offset(of, -1));
        assert_eq!(ends, [Ok(busy_end), Ok(quiet_end), Ok(1)]);
        let (records, high_watermark) =
            wait_for("the record", || user.fetch("t:1", 1).ok().filter(|(records, _)| !records.is_empty()));
        assert_eq!((values(records), high_watermark as i64), (vec!["quiet".to_owned()], quiet_end));
        assert_eq!(user.commit("g", &(-1, String::new()), "t:1", busy_end), Ok(()));
        assert_eq!(user.committed("g", "t:1"), Ok(quiet_end));
    }
    let next = user.produce("t:1", &batch(&["next"])).unwrap() as u64;
    assert_eq!(gateway.connect().read("t:1", quiet_end as u64, 1), [(next, "next".to_owned())]);
}

#[test]
fn raise_moves_no_record() {
    let cluster = TestCluster::start(1);
    let gateway = Gateway::start(&cluster);
    let mut admin = gateway.connect();
    let mut publisher = client(&cluster).publisher("copies").unwrap();
    for (count, copy) in [(2, "a"), (3, "b"), (4, "c")] {
        publisher.publish(Event::new("t", copy).with_attributes(&[("kafka.partition", b"2")])).unwrap();
        assert_eq!((admin.raise("t", count), admin.alter("t", 0, ["segment.ms", "1"])), (Ok(()), Ok(())));
    }
    assert_eq!([0, 2].map(|index| gateway.kcat(&format!("-C -t t -p {index} -e -f %s"), "")), ["ab", "c"]);
}

#[test]
fn positions_pass_the_records_of_other_partitions() {
    let cluster = TestCluster::start(1);
    let mut gateway = Gateway::start(&cluster);
    let mut user = gateway.connect();
    assert_eq!(user.create_divided("t", 2), Ok(()));
    let first = user.produce("t:0", &batch(&["read"])).unwrap();
    let mut gaps = client(&cluster).table("kafka/gaps").unwrap();
    // A gateway scans at its start.
    gateway.restart();
    wait_for("a scan", || gaps.get("t").ok()?);
    let mut user = gateway.connect();
    assert_eq!(user.raise("t", 3), Ok(()));
    let unread = user.produce("t:1", &batch(&["unread", "too"])).unwrap();
    let tool = (-1, String::new());
    for (partition, offset) in [("t:0", first + 1), ("t:1", 1), ("t:2", 1)] {
        assert_eq!(user.commit("g", &tool, partition, offset), Ok(()));
    }
    gateway.restart();
    let position =
        |name| tercet(&cluster, &format!("consumer show kafka/g/{name} --json")).json()["position"].as_i64();
    wait_for("later positions", || (position("t").min(position("t:2")) >= Some(unread + 2)).then_some(()));
    assert_eq!(position("t:1"), Some(unread));
}

#[test]
fn deleted_topic_returns_with_another_count() {
    let cluster = TestCluster::start(1);
    let gateway = Gateway::start_with_all_options(&cluster);
    let other = Gateway::start(&cluster);
    let mut admin = gateway.connect();
    let mut user = other.connect();
    assert_eq!(admin.create_divided("t", 4), Ok(()));
    assert!(["t:1", "t:3"].iter().all(|to| user.produce(to, &stamped(0, &["old"])).is_ok()));
    assert_eq!(user.commit("g", &(-1, String::new()), "t:1", 2), Ok(()));
    assert_eq!((admin.delete("t"), admin.create_divided("t", 2)), (Ok(()), Ok(())));
    assert_eq!(user.produce("t:3", &batch(&["new"])), Err(3));
    assert_eq!((user.committed("g", "t:1"), other.kcat("-C -t t -e", "")), (Ok(-1), String::new()));
    assert!(user.produce("t:1", &stamped(0, &["new"])).is_ok());
    assert_eq!(other.kcat("-C -t t -e -f %p%s", ""), "1new");
}

mod deep {
    use rustix::process::Signal;
    use tercet::base::clock::NS_PER_S;

    use super::super::groups::assigned;
    use super::{Gateway, TestCluster, batch, wait_for};

    #[test]
    fn quiet_partition_outlasts_the_retention_of_a_busy_one() {
        let cluster =
            TestCluster::start_with(1, |settings| settings.log.retention_age_ns = Some(5 * NS_PER_S));
        let mut gateway = Gateway::start(&cluster);
        let mut client = gateway.connect();
        assert_eq!(client.create_divided("t", 3), Ok(()));
        let read = client.produce("t:1", &batch(&["read"])).unwrap();
        assert_eq!(client.commit("g", &(-1, String::new()), "t:1", read + 1), Ok(()));
        let unread = client.produce("t:2", &batch(&["unread"])).unwrap() as u64;
        let mut starts = std::collections::BTreeSet::new();
        for trims in 2..=11 {
            wait_for("a trim", || {
                client.produce("t:0", &batch(&["busy"])).unwrap();
                starts.insert(cluster.status()[0]["first_offset"].as_u64());
                (starts.len() >= trims).then_some(())
            });
        }

        gateway.restart();
        let mut client = gateway.connect();
        assert_eq!(wait_for("an error", || client.fetch("t:2", unread).err()), 1);
        let next = client.produce("t:1", &batch(&["next"])).unwrap();
        assert_eq!(client.read("t:1", read as u64 + 1, 1), [(next as u64, "next".to_owned())]);
        assert_eq!(gateway.kcat("-G g -c 1 -f %p%s -X auto.offset.reset=latest t", ""), "1next");
    }

    #[test]
    fn members_read_all_records_while_a_gateway_dies() {
        const RECORDS: usize = 100_000;
        const KEYS: usize = 1000;
        let cluster = TestCluster::start(3);
        let mut gateways = Gateway::start_two(&cluster);
        // This is also the name of the group.
        let topic = gateways[0].own_name();
        assert_eq!(gateways[0].connect().create_divided(&topic, 12), Ok(()));
        let both = format!("-b {},{} -E", gateways[0].address, gateways[1].address);
        let options =
            "-X auto.offset.reset=earliest -X heartbeat.interval.ms=200 -X auto.commit.interval.ms=200";
        let members =
            [(); 4].map(|()| gateways[1].spawn_kcat(&format!("{both} -G {topic} {options} -u {topic}")));
        wait_for("a stable group", || (assigned(&gateways[0], &topic)? == [1; 4]).then_some(()));
        let mut producer =
            gateways[1].spawn_kcat(&format!("{both} -P -t {topic} -K : -X enable.idempotence=true"));
        for number in 0..RECORDS {
            producer.feed(format!("{}:{number}\n", number % KEYS).as_bytes());
            if number == RECORDS / 2 {
                wait_for("a commit", || {
                    gateways[0].connect().committed(&topic, &topic).ok().filter(|at| *at > 10)
                });
                gateways[0].kill();
            }
        }
        producer.wait().expect_code(0);
        let mut client = gateways[1].connect();
        let stored = gateways[1].kcat(&format!("-C -t {topic} -e -f %p,%o,%s\\n"), "");
        let mut next_of_key = Vec::from_iter(0..KEYS);
        let mut ends = [0; 12];
        for line in stored.lines() {
            let fields = Vec::from_iter(line.split(',').map(|field| field.parse::<usize>().unwrap()));
            let [partition, offset, number] = fields[..] else { panic!("{line}") };
            assert_eq!(std::mem::replace(&mut next_of_key[number % KEYS], number + KEYS), number);
            ends[partition] = offset as i64 + 1;
        }
        assert_eq!(stored.lines().count(), RECORDS);
        for (partition, end) in ends.into_iter().enumerate() {
            let name = format!("{topic}:{partition}");
            wait_for("the end", || client.committed(&topic, &name).ok().filter(|at| *at >= end));
        }

        let mut is_read = vec![false; RECORDS];
        for member in members {
            member.signal(Signal::KILL);
            let text = member.wait().text();
            assert!(!text.is_empty(), "each member has partitions");
            text.lines().for_each(|line| is_read[line.parse::<usize>().unwrap()] = true);
        }
        assert!(is_read.iter().all(|is_read| *is_read));
    }
}
