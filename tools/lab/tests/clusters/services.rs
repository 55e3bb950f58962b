//! Services in real processes: a program that aborts, and faults.

#![allow(clippy::unwrap_used)]

use std::process::Command;
use std::time::{Duration, Instant};

use tercet::{Event, StartAt};
use tercet_lab::harness::cluster::{Cluster, Node, Plan, TIMEOUT};
use tercet_lab::harness::interrupt::Interrupt;
use tercet_lab::services::WITH_LEDGER;
use tercet_lab::services::ledger::{LEDGER, RECEIPTS, TRANSFERS};

const LAB: &str = env!("CARGO_BIN_EXE_tercet-lab");

/// Restarts the nodes that have ended, like a service manager.
fn restart_ended_nodes(cluster: &mut Cluster) {
    while cluster.check_alive().is_err() {}
    for id in cluster.ids() {
        if !cluster.node(id).is_running() {
            // It can end again before it is ready.
            let _ = cluster.restart(id);
        }
    }
}

#[test]
fn cluster_outlives_an_event_that_aborts() {
    let mut plan = Plan { segment_bytes: Some(8 << 20), ..Plan::new(LAB.into()) };
    plan.program[1] = "tercet+ledger-that-aborts".into();
    let mut cluster = Cluster::start(&plan, &Interrupt::default()).unwrap();
    let client = cluster.client().unwrap().with_timeout(4 * TIMEOUT);
    let mut publisher = client.publisher("bank").unwrap();
    publisher.publish(Event::new(TRANSFERS, "1 0 1 10")).unwrap();
    publisher.send(Event::new(TRANSFERS, "poison")).unwrap();
    let has_given_up = |node: &Node| node.count_in_log("ended there three times") > 0;
    let deadline = Instant::now() + 4 * TIMEOUT;
    while !cluster.nodes.iter().all(has_given_up) {
        assert!(Instant::now() < deadline, "the services still run");
        publisher.poll(Duration::from_millis(20)).unwrap().for_each(drop);
        restart_ended_nodes(&mut cluster);
    }
    assert!(cluster.nodes.iter().all(|node| node.count_in_log("started: ") <= 4));
    let offset = publisher.publish(Event::new(TRANSFERS, "2 0 1 20")).unwrap().offset;

    for id in cluster.ids() {
        cluster.terminate(id).unwrap();
        cluster.node_mut(id).program[1] = WITH_LEDGER.into();
        cluster.restart(id).unwrap();
    }
    assert_eq!(client.service(LEDGER).unwrap().query("2", offset).unwrap(), b"70 130");
    let mut receipts = client.subscribe(StartAt::Earliest, RECEIPTS).unwrap();
    for expected in ["1 90", "2 70"] {
        assert_eq!(receipts.next(TIMEOUT).unwrap().unwrap().body, expected.as_bytes());
    }
}

#[test]
fn node_outlives_saves_that_abort() {
    let mut plan = Plan { nodes: 1, segment_bytes: Some(8 << 20), ..Plan::new(LAB.into()) };
    plan.program[1] = "tercet+ledger-that-aborts-in-save".into();
    let mut cluster = Cluster::start(&plan, &Interrupt::default()).unwrap();
    let client = cluster.client().unwrap().with_timeout(4 * TIMEOUT);
    let mut publisher = client.publisher("bank").unwrap();
    let deadline = Instant::now() + 4 * TIMEOUT;
    let body = vec![0; 1_000_000];
    std::thread::scope(|scope| {
        // A save is due after 64 MiB. After a restart, only whole segments count.
        scope.spawn(|| {
            for _ in 0..90 {
                publisher.publish(Event::new("other", &body)).unwrap();
            }
        });
        while cluster.node(1).count_in_log("ended three times during a save") == 0 {
            assert!(Instant::now() < deadline, "the node still saves");
            std::thread::sleep(Duration::from_millis(20));
            restart_ended_nodes(&mut cluster);
        }
    });
    assert!(cluster.node(1).count_in_log("started: ") <= 4);
    let offset = publisher.publish(Event::new(TRANSFERS, "1 0 1 10")).unwrap().offset;
    assert_eq!(client.service(LEDGER).unwrap().query("2", offset).unwrap(), b"90 110");
}

#[test]
fn query_that_aborts_ends_only_one_node() {
    let mut plan = Plan { segment_bytes: Some(8 << 20), ..Plan::new(LAB.into()) };
    plan.program[1] = "tercet+ledger-that-aborts-in-query".into();
    let mut cluster = Cluster::start(&plan, &Interrupt::default()).unwrap();
    let mut ledger = cluster.client().unwrap().with_timeout(4 * TIMEOUT).service(LEDGER).unwrap();
    let error = ledger.query("poison", None).unwrap_err();
    assert!(error.is_temporary() && error.to_string().contains("ended during the query"), "{error}");
    assert_eq!(ledger.query("1", None).unwrap(), b"100");
    // A node that has died between two queries has begun none.
    for id in cluster.ids() {
        restart_ended_nodes(&mut cluster);
        ledger.query("1", None).unwrap();
        cluster.kill(id).unwrap();
        assert_eq!(ledger.query("1", Some(0)).unwrap(), b"100");
    }
}

#[test]
fn pitfall_68_and_69_and_70_ledgers_equal_the_reference() {
    let output =
        Command::new(LAB).args(["chaos", "--ledger", "--duration", "5s", "--rate", "200"]).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    assert!(String::from_utf8_lossy(&output.stdout).contains("equal the reference"));
}

#[test]
fn pitfall_71_tables_equal_the_reference() {
    let output =
        Command::new(LAB).args(["chaos", "--tables", "--duration", "5s", "--rate", "200"]).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    assert!(String::from_utf8_lossy(&output.stdout).contains("all nodes have the right"));
}
