//! After a restore or an accepted loss, offsets jump forward. So an offset names one event for ever.

use std::assert_matches;
use std::fs;
use std::time::Duration;

use super::archive_backups::restart_with;
use serde_json::Value;
use tercet::config::Settings;
use tercet::entry::Durability;
use tercet::entry::{CLUSTER_VERSION_MAX, CLUSTER_VERSION_MIN};
use tercet::{Error, ErrorKind, StartAt, Transaction};

use super::archive::{keep_briefly, to_order};
use super::archive_backups::{assert_says, back_up, client, publish, restore, tercet, wait_archived};
use crate::cluster::{LIMIT, TestCluster, copy_dir, run, wait_for};

/// Makes a backup at offset 10, publishes up to 20, restores, and publishes 15 events. Returns the offset of the first new one.
pub fn lose_ten_events(cluster: &mut TestCluster) -> u64 {
    publish(&client(cluster), "t", &["old"; 10]);
    let backup = back_up(cluster);
    publish(&client(cluster), "t", &["lost"; 10]);
    cluster.restore(backup.to_str().expect("UTF-8"));
    let first_new = publish(&client(cluster), "t", &["new"; 15]) - 14;
    assert!(first_new > 20, "{first_new}");
    first_new
}

fn read_offsets(cluster: &TestCluster, options: &str) -> Vec<u64> {
    let lines =
        tercet(cluster, &format!("subscribe --until-end --json {options}")).expect_code(0).json_lines();
    lines.iter().map(|line| to_order(line).0).collect()
}

fn verify(cluster: &TestCluster) -> Value {
    let dir = cluster.nodes[0].data_dir.to_str().expect("UTF-8");
    run(&["log", "verify", "--data-dir", dir, "--json"]).expect_code(0).json()
}

#[test]
fn reader_of_lost_events_learns_where_to_continue() {
    let mut cluster = TestCluster::start(3);
    let first_new = lose_ten_events(&mut cluster);
    let new = Vec::from_iter(first_new..first_new + 15);
    let advice = format!("before offset 11 remain, and new events begin at offset {first_new}");
    for reader in ["", " --topic t", " --consumer"] {
        let options =
            |from| format!("--from {from}{}", reader.replace("consumer", &format!("consumer c{from}")));
        assert_eq!(read_offsets(&cluster, &options(11)), new, "{reader}");
        assert_eq!(read_offsets(&cluster, &options(9)), [&[9, 10], &new[..]].concat(), "{reader}");
        for from in [12, 21] {
            let refused =
                tercet(&cluster, &format!("subscribe --until-end {}", options(from))).expect_code(4);
            assert_eq!(refused.expect_line(&advice).text(), "");
        }
    }
    tercet(&cluster, "consumer reset c9 --to 21").expect_code(4).expect_line(&advice);

    let error = client(&cluster).subscribe(StartAt::Offset(21), "").expect_err("a loss");
    assert_eq!(error.kind(), ErrorKind::DataLoss);
    assert_matches!(error, Error::EventsLost { offset: 21, skipped: Some(skipped), .. } if skipped == (11..first_new));
}

#[test]
fn counts_leave_out_the_jump() {
    let mut cluster = TestCluster::start(1);
    lose_ten_events(&mut cluster);
    tercet(&cluster, "subscribe --consumer slow --count 4").expect_code(0);
    let list = tercet(&cluster, "consumer list --json").expect_code(0).json();
    assert_eq!(list["consumers"][0]["events_behind"], 21, "{list}");
    let list = tercet(&cluster, "topic list --json").expect_code(0).json();
    assert_eq!(list["topics"][0]["events"], 25, "{list}");
    cluster.nodes[0].stop();
    assert_eq!(verify(&cluster)["events"], 25);
}

#[test]
fn versions_and_tokens_grow_across_two_restores_of_one_backup() {
    let mut cluster = TestCluster::start(1);
    client(&cluster).table("t").unwrap().put("balance", "100").unwrap();
    let backup = back_up(&cluster);
    let write = |cluster: &TestCluster, value: &str| {
        let version = client(cluster).table("t").unwrap().put("balance", value).unwrap();
        let token = run(&[
            "lock",
            "--servers",
            &cluster.servers(),
            "job",
            "--",
            "sh",
            "-c",
            "echo $TERCET_LOCK_TOKEN",
        ]);
        (version, token.expect_code(0).text().trim().parse::<u64>().unwrap())
    };
    let (mut old_version, mut old_token) = write(&cluster, "1000");
    for _ in 0..2 {
        cluster.restore(backup.to_str().unwrap());
        let (version, token) = write(&cluster, "5");
        assert!(version > old_token && token > version, "{version} and {token} after {old_token}");

        let mut table = client(&cluster).table("t").unwrap();
        assert_matches!(table.put_if("balance", "0", Some(old_version)), Err(Error::Conflict { .. }));
        let mut transaction = Transaction::new();
        transaction.require("t", "balance", Some(old_version));
        transaction.put("t", "balance", "0");
        assert_matches!(client(&cluster).transactions().commit(&transaction), Err(Error::Conflict { .. }));
        tercet(&cluster, &format!("table put t balance 0 --if-offset {old_version}")).expect_code(1);
        assert_eq!(table.get("balance").unwrap().unwrap().value, b"5");
        old_version = version;
        old_token = token;
    }
}

#[test]
fn jump_outlasts_retention() {
    let mut cluster = TestCluster::start_with(1, keep_briefly);
    tercet(&cluster, "topic keep t --forever").expect_code(0);
    let first_new = lose_ten_events(&mut cluster);
    wait_archived(&client(&cluster));
    cluster.kill_and_restart();
    let new = Vec::from_iter(first_new..first_new + 15);
    for reader in ["", " --topic t"] {
        assert_eq!(read_offsets(&cluster, &format!("--from 11{reader}")), new);
        assert_eq!(read_offsets(&cluster, &format!("--from 10{reader}")), [&[10], &new[..]].concat());
        tercet(&cluster, &format!("subscribe --until-end --from 21{reader}")).expect_code(4);
    }
}

#[test]
fn restore_keeps_all_topics_until_the_operator_stops_that() {
    let mut cluster = TestCluster::start_with(1, |settings| settings.log.retention_bytes = Some(1 << 30));
    publish(&client(&cluster), "orders", &["ada"]);
    let backup = back_up(&cluster);
    super::archive_backups::restart_with(&mut cluster, keep_briefly);
    assert_says(&restore(&mut cluster, &backup, &[]).expect_code(0), &["topic keep '*' --stop"]);
    cluster.nodes[0].start();
    wait_archived(&client(&cluster));
    assert_eq!(read_offsets(&cluster, "--topic orders"), [1]);
    assert!(tercet(&cluster, "status").text().contains("topic keep '*' --stop"));

    let preview = tercet(&cluster, "topic keep * --stop");
    assert!(
        preview.code != Some(0) && format!("{}{}", preview.text(), preview.stderr).contains("orders"),
        "{preview:?}"
    );
    tercet(&cluster, "topic keep orders --forever").expect_code(0);
    tercet(&cluster, "topic keep * --stop --yes").expect_code(0);
    assert_eq!(read_offsets(&cluster, "--topic orders"), [1]);
    wait_for("a status without the rule", || {
        (!tercet(&cluster, "status").text().contains("'*'")).then_some(())
    });
}

#[test]
fn only_a_backup_from_before_the_upgrade_is_a_way_back() {
    let hold = |settings: &mut Settings| settings.cluster_version_max = CLUSTER_VERSION_MIN;
    let mut cluster = TestCluster::start_with(1, hold);
    let backup = back_up(&cluster);
    cluster.restore(backup.to_str().unwrap());
    assert_eq!(cluster.status()[0]["cluster_version"], CLUSTER_VERSION_MIN);

    restart_with(&mut cluster, |settings| settings.cluster_version_max = CLUSTER_VERSION_MAX);
    wait_for("the new version", || {
        (cluster.status()[0]["cluster_version"] == CLUSTER_VERSION_MAX).then_some(())
    });
    std::fs::remove_dir_all(&backup).unwrap();
    let backup = back_up(&cluster);
    restart_with(&mut cluster, hold);
    restore(&mut cluster, &backup, &[]).expect_code(2).expect_line("use a backup from before the upgrade");
}

#[test]
fn end_of_the_restores_rule_keeps_the_operators_rule() {
    let mut cluster = TestCluster::start(1);
    tercet(&cluster, "topic keep * --for 30d").expect_code(0);
    let backup = back_up(&cluster);
    cluster.restore(backup.to_str().unwrap());
    wait_for("the rule", || tercet(&cluster, "status").text().contains("--for 30d").then_some(()));
    tercet(&cluster, "topic keep * --stop --yes")
        .expect_code(2)
        .expect_line("`tercet topic keep '*' --for 30d`");
    tercet(&cluster, "topic keep * --for 30d --yes").expect_code(0);
    wait_for("a stop", || (tercet(&cluster, "topic keep * --stop --yes").code == Some(0)).then_some(()));
}

#[test]
fn offsets_ahead_of_the_clock_need_the_next_offset() {
    const FAR: u64 = 1 << 51;
    let mut cluster = TestCluster::start(1);
    let backup = back_up(&cluster);
    restore(&mut cluster, &backup, &["--next-offset", &FAR.to_string()]).expect_code(0);
    cluster.nodes[0].start();
    assert_eq!(publish(&client(&cluster), "t", &["far"]), FAR);

    tercet(&cluster, &format!("backup --update {}", backup.display())).expect_code(2);
    fs::remove_dir_all(&backup).unwrap();
    let backup = back_up(&cluster);
    restore(&mut cluster, &backup, &[]).expect_code(2).expect_line("use --next-offset");
    for bad in [0, FAR, u64::MAX] {
        restore(&mut cluster, &backup, &["--next-offset", &bad.to_string()])
            .expect_code(2)
            .expect_line("bad --next-offset");
    }
    restore(&mut cluster, &backup, &["--next-offset", &(FAR + 100).to_string()]).expect_code(0);
    cluster.nodes[0].start();
    assert_eq!(publish(&client(&cluster), "t", &["new"]), FAR + 100);
}

#[test]
fn clock_that_was_ahead_stops_no_restore() {
    let mut cluster = TestCluster::start(1);
    cluster.nodes[0].stop();
    cluster.nodes[0].start_with_wrong_clock("+365d");
    publish(&client(&cluster), "t", &["ahead"]);
    let backup = back_up(&cluster);
    cluster.restore(backup.to_str().unwrap());
    assert!(publish(&client(&cluster), "t", &["new"]) > 2);
}

/// Nodes 1 and 2 go back to a state without three orders, which node 3 has archived.
#[test]
fn returning_node_serves_no_given_up_event() {
    let mut cluster = TestCluster::start_with(3, |settings| {
        keep_briefly(settings);
        settings.log.durability = Durability::Memory;
        settings.log.retention_slack_bytes = Some(0);
        settings.log.retention_slack_age_ns = Some(1_000_000_000);
    });
    tercet(&cluster, "topic keep orders --forever").expect_code(0);
    publish(&client(&cluster), "orders", &["kept"]);
    cluster.wait_deleted(1);
    let copies = [cluster.path("copy-1"), cluster.path("copy-2")];
    cluster.nodes.iter_mut().for_each(|node| assert_eq!(node.stop(), Some(0)));
    cluster.nodes.iter().zip(&copies).for_each(|(node, copy)| copy_dir(&node.data_dir, copy));
    cluster.nodes.iter_mut().for_each(|node| node.start());
    let last_lost = publish(&client(&cluster), "orders", &["lost"; 3]);
    cluster.wait_deleted(last_lost);
    let mut running = client(&cluster).subscribe(StartAt::Offset(last_lost + 1), "orders").unwrap();
    cluster.nodes.iter_mut().for_each(|node| assert_eq!(node.stop(), Some(0)));

    for (node, copy) in cluster.nodes.iter_mut().zip(&copies) {
        fs::remove_dir_all(&node.data_dir).unwrap();
        copy_dir(copy, &node.data_dir);
        node.launch_with(&["--accept-loss"]);
    }
    let last_new = publish(&client(&cluster), "orders", &["new"; 3]);
    assert!(last_new - 3 > last_lost, "{last_new}");
    let error = wait_for("an error", || {
        running.next(Duration::from_millis(50)).map(|event| assert!(event.is_none())).err()
    });
    assert_matches!(error, Error::EventsLost { .. });
    // The new log then begins after the end of node 3's log, so that node can't compare them.
    let last = publish(&client(&cluster), "other", &["filler"; 40]);
    wait_for("retention", || (client(&cluster).archive_state().ok()?.log_start.0 > last).then_some(()));

    cluster.nodes[2].start();
    wait_for("the same orders on node 3", || {
        let read = run(&["subscribe", "--topic", "orders", "--until-end", "--servers", &cluster.server(2)]);
        (read.text() == "kept\nnew\nnew\nnew\n").then_some(())
    });
    let mut reader =
        tercet::Cluster::new(&cluster.server(2)).unwrap().subscribe(StartAt::Offset(2), "orders").unwrap();
    assert_eq!(reader.next(LIMIT).unwrap().unwrap().offset, last_new - 2);
}
