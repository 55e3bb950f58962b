//! Restores beside the rules and erasures of the archive.

use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use tercet::entry::{FOREVER_NS, KEEP_RULES_MAX};
use tercet::protocol::archive::ArchiveChange;
use tercet::{Due, Event};

use super::archive::keep_briefly;
use super::archive_backups::{
    HOUR_NS, assert_says, back_up, client, publish, read, restart_with, restore, tercet, wait_archived,
};
use super::archive_upgrades::{start_old_data, unpack_node};
use crate::cluster::{TestCluster, copy_dir, wait_for};

#[test]
fn restore_brings_back_no_erased_row_or_timer() {
    let mut cluster = TestCluster::start_with(1, |settings| settings.log.retention_age_ns = Some(HOUR_NS));
    let mut publisher = client(&cluster).anonymous_publisher().unwrap();
    let due = SystemTime::now() + Duration::from_secs(3);
    for name in ["ada", "bob"] {
        publisher.publish_later(Event::new("users", name), Due::at(due).named(name)).unwrap();
    }
    let point = client(&cluster).table("users").unwrap().put("ada", "secret").unwrap().to_string();
    tercet(&cluster, "topic erase users --key ada --yes").expect_code(0);
    let backup = back_up(&cluster);
    restore(&mut cluster, &backup, &["--until", &point]).expect_code(0);
    // Both timers are due when the node starts.
    std::thread::sleep(due.duration_since(SystemTime::now()).unwrap_or_default());
    cluster.nodes[0].start();
    assert!(client(&cluster).table("users").unwrap().get("ada").unwrap().is_none());
    wait_for("the leader's deletes", || client(&cluster).tables().ok()?.is_empty().then_some(()));
    assert_eq!(read(&cluster, "users").replace('\n', ""), "bob");
}

#[test]
fn restore_shows_and_undoes_later_rules() {
    let mut cluster =
        TestCluster::start_with(1, |settings| settings.log.retention_age_ns = Some(u64::MAX / 4));
    tercet(&cluster, "topic keep orders --forever").expect_code(0);
    tercet(&cluster, "topic keep fills --forever").expect_code(0);
    publish(&client(&cluster), "orders", &["ada", "bob"]);
    publish(&client(&cluster), "fills", &["cyd", "dan"]);
    tercet(&cluster, "topic keep orders --stop --yes").expect_code(0);
    tercet(&cluster, "topic erase fills --key dan --yes").expect_erased();
    let backup = back_up(&cluster);
    cluster.nodes[0].configure(keep_briefly);

    let newest = restore(&mut cluster, &backup, &["--until", "4"]).expect_code(0);
    assert_says(
        &newest,
        &["the rules for 'orders' have changed, and events were erased", "--rules-at-point"],
    );
    let earlier = restore(&mut cluster, &backup, &["--until", "4", "--rules-at-point"]).expect_code(0);
    assert_ne!(earlier.text(), newest.text(), "nodes with different rules are of different clusters");
    assert_says(&earlier, &["the rules for 'orders' have changed", "lacks these changes"]);
    cluster.nodes[0].start();
    wait_archived(&client(&cluster));
    tercet(&cluster, "topic keep * --stop --yes").expect_code(0);
    assert_eq!([read(&cluster, "orders"), read(&cluster, "fills")], ["ada\nbob\n", "cyd\ndan\n"]);
}

#[test]
fn restore_names_the_changes_that_it_undoes() {
    for has_earlier_rule in [true, false] {
        let mut cluster =
            TestCluster::start_with(1, |settings| settings.log.retention_age_ns = Some(HOUR_NS));
        let change = |command: &str| drop(tercet(&cluster, command).expect_code(0));
        publish(&client(&cluster), "mails", &["ada", "bob", "cyd"]);
        if has_earlier_rule {
            change("topic keep audit --for 2h");
            change("topic erase mails --key cyd --yes");
        }
        client(&cluster).table("users").unwrap().put("ada", "secret").unwrap();
        let point = publish(&client(&cluster), "fills", &["dan", "eve"]).to_string();
        change("topic keep fills --forever");
        change("topic keep audit --forever");
        change("topic erase mails --key bob --yes");
        publish(&client(&cluster), "fills", &["after the point"]);
        let backup = back_up(&cluster);

        let restored =
            restore(&mut cluster, &backup, &["--until", &point, "--rules-at-point"]).expect_code(0);
        assert_says(
            &restored,
            &[
                "the rules for 'audit', 'fills' have changed, and events were erased",
                "deletes the erased rows again",
            ],
        );
    }
}

#[test]
fn restore_warns_of_rules_that_came_and_went() {
    let mut cluster = TestCluster::start_with(1, |settings| settings.log.retention_age_ns = Some(HOUR_NS));
    tercet(&cluster, "topic keep orders --forever").expect_code(0);
    let point = publish(&client(&cluster), "audit", &["ada"]).to_string();
    tercet(&cluster, "topic keep audit --forever").expect_code(0);
    tercet(&cluster, "topic keep audit --stop --yes").expect_code(0);
    let backup = back_up(&cluster);
    let restored = restore(&mut cluster, &backup, &["--until", &point, "--rules-at-point"]).expect_code(0);
    restored.expect_note("a rule was stopped or shortened. The new cluster lacks these changes");
}

#[test]
fn restore_names_archived_events_that_it_leaves_out() {
    let mut cluster = TestCluster::start_with(1, keep_briefly);
    tercet(&cluster, "topic keep orders.* --forever").expect_code(0);
    publish(&client(&cluster), "orders.new", &["ada"]);
    publish(&client(&cluster), "orders.junk", &["bob"]);
    wait_archived(&client(&cluster));
    restart_with(&mut cluster, |settings| settings.log.retention_age_ns = None);
    let point = publish(&client(&cluster), "other", &["cyd"]).to_string();
    // This rule has an effect, although the log keeps all new events.
    let kept = tercet(&cluster, "topic keep orders.new --forever").expect_code(0);
    kept.expect_line("warning: the log keeps all its events");
    tercet(&cluster, "topic keep orders.* --stop --yes").expect_code(0);
    let old = copy_cleaned_directory(&mut cluster);

    let restored = restore(&mut cluster, &old, &["--until", &point, "--rules-at-point"]).expect_code(0);
    assert_says(&restored, &["has already deleted archived events of 'orders.*'"]);
}

/// Waits until the archive's files follow the newest rules. Then stops the node, and copies its data directory.
fn copy_cleaned_directory(cluster: &mut TestCluster) -> PathBuf {
    wait_for("clean files", || {
        let state = client(cluster).archive_state().ok()?;
        (state.members[0].report.clean_index == state.rules.index).then_some(())
    });
    cluster.nodes[0].stop();
    let old = cluster.path("old");
    copy_dir(&cluster.nodes[0].data_dir, &old);
    old
}

#[test]
fn earlier_rule_promises_no_deleted_event() {
    let mut cluster = TestCluster::start_with(1, keep_briefly);
    tercet(&cluster, "topic keep orders --forever").expect_code(0);
    tercet(&cluster, "topic keep fills --forever").expect_code(0);
    publish(&client(&cluster), "orders", &["ada"]);
    publish(&client(&cluster), "fills", &["bob"]);
    wait_archived(&client(&cluster));
    // The log must still have the point at the end.
    cluster.nodes[0].stop();
    cluster.nodes[0].configure(|settings| settings.log.retention_age_ns = None);
    cluster.nodes[0].start();
    let point = publish(&client(&cluster), "orders", &["cyd"]).to_string();
    tercet(&cluster, "topic keep orders --stop --yes").expect_code(0);
    let old = copy_cleaned_directory(&mut cluster);

    let restored = restore(&mut cluster, &old, &["--until", &point, "--rules-at-point"]).expect_code(0);
    assert_says(&restored, &["has already deleted archived events of 'orders'"]);
    assert!(!restored.stderr.contains("fills"), "{restored:?}");
    cluster.nodes[0].start();
    assert_eq!([read(&cluster, "orders"), read(&cluster, "fills")], ["cyd\n", "bob\n"]);
    tercet(&cluster, "subscribe --topic orders --from 1 --until-end").expect_code(1);
}

#[test]
fn restore_reaches_before_the_version_of_its_rules() {
    let mut cluster = start_old_data("one-event-ff3b443d", |_| ());
    tercet(&cluster, "topic keep orders --forever").expect_code(0);
    let backup = back_up(&cluster);

    let earlier = restore(&mut cluster, &backup, &["--until", "1", "--rules-at-point"]).expect_code(0);
    assert_says(&earlier, &["the rules for 'orders' have changed"]);
    restore(&mut cluster, &backup, &["--until", "1"]).expect_code(0);
    cluster.nodes[0].start();
    assert_eq!(client(&cluster).archive_state().unwrap().rules.rules[1].pattern, "orders");
    cluster.assert_events(b"ada\n");
}

/// The backup has a rule with the pattern of `--keep`, a wider one, a narrower one, or no rule.
#[test]
fn kept_pattern_outlasts_the_rules_of_the_backup() {
    for (old_pattern, kept_pattern) in
        [(Some("orders"), "orders"), (Some("o*"), "orders"), (Some("orders"), "o*"), (None, "orders")]
    {
        let mut cluster = TestCluster::start(1);
        if let Some(pattern) = old_pattern {
            tercet(&cluster, &format!("topic keep {pattern} --forever")).expect_code(0);
            restart_with(&mut cluster, keep_briefly);
        }
        publish(&client(&cluster), "orders", &["ada"]);
        if old_pattern.is_some() {
            wait_archived(&client(&cluster));
            restart_with(&mut cluster, |settings| settings.log.retention_age_ns = None);
        }
        publish(&client(&cluster), "orders", &["bob"]);
        publish(&client(&cluster), "prices", &["cyd"]);
        let backup = back_up(&cluster);
        restart_with(&mut cluster, keep_briefly);

        let restored = restore(&mut cluster, &backup, &["--keep", kept_pattern]).expect_code(0);
        assert!(!restored.stderr.contains("warning"), "{restored:?}");
        cluster.nodes[0].start();
        tercet(&cluster, "topic keep * --stop --yes").expect_code(0);
        // If the patterns differ, only the added rule remains.
        if let Some(pattern) = old_pattern.filter(|pattern| *pattern != kept_pattern) {
            tercet(&cluster, &format!("topic keep {pattern} --stop --yes")).expect_code(0);
        }
        wait_archived(&client(&cluster));
        assert_eq!([read(&cluster, "orders"), read(&cluster, "prices")], ["ada\nbob\n", ""]);
    }
}

#[test]
fn kept_pattern_is_in_force_from_the_start() {
    let mut cluster = TestCluster::start(1);
    tercet(&cluster, "topic keep orders --for 1s").expect_code(0);
    tercet(&cluster, "topic keep fills --for 1s").expect_code(0);
    publish(&client(&cluster), "orders", &["ada"]);
    publish(&client(&cluster), "fills", &["bob"]);
    let backup = back_up(&cluster);
    restart_with(&mut cluster, keep_briefly);

    let mut restore_with = |flags: &[&str]| restore(&mut cluster, &backup, flags);
    restore_with(&["--keep", "a*b"]).expect_code(2).expect_line("use a topic, a prefix");
    let plain = restore_with(&[]).expect_code(0);
    let reversed = restore_with(&["--keep", "typo", "--keep", "orders"]).expect_code(0);
    let kept = restore_with(&["--keep", "orders", "--keep", "typo"]).expect_code(0);
    assert_eq!(kept.text(), reversed.text());
    assert_ne!(kept.text(), plain.text(), "nodes with different rules are of different clusters");

    cluster.nodes[0].start();
    tercet(&cluster, "topic keep * --stop --yes").expect_code(0);
    wait_for("the expiry of the other rule", || {
        let rules = client(&cluster).archive_state().ok()?.rules;
        (rules.keeps_topic_from("fills").0 > 2).then_some(())
    });
    assert_eq!(read(&cluster, "orders"), "ada\n");
}

#[test]
fn kept_pattern_hides_no_deletion_of_version_8() {
    let mut cluster = unpack_node("deleted-archive-c8fbfd8f", |_| ());
    let old = cluster.path("old");
    copy_dir(&cluster.nodes[0].data_dir, &old);
    let restored = restore(&mut cluster, &old, &["--until", "2", "--keep", "orders"]).expect_code(0);
    assert_says(&restored, &["the rules for 'orders' have changed"]);
    cluster.nodes[0].start();
    tercet(&cluster, "subscribe --topic orders --from 1 --until-end").expect_code(1);
}

#[test]
fn wide_rule_at_the_limit_replaces_no_rule_in_silence() {
    let mut cluster = TestCluster::start_with(1, |settings| settings.log.retention_age_ns = Some(HOUR_NS));
    let client = client(&cluster);
    for number in 0..KEEP_RULES_MAX {
        let pattern = &format!("t{number}");
        client
            .change_archive(ArchiveChange::Keep { pattern, age_ns: FOREVER_NS, may_delete: false })
            .unwrap();
    }
    let backup = back_up(&cluster);
    tercet(&cluster, "topic keep * --forever").expect_code(0).expect_line("has replaced 1024 narrower rules");
    restore(&mut cluster, &backup, &["--keep", "other"]).expect_code(2).expect_line("1024 rules already");
    restore(&mut cluster, &backup, &[]).expect_code(0);
    cluster.nodes[0].start();
    tercet(&cluster, "topic keep * --stop --yes").expect_code(0);
    let rules = super::archive_backups::client(&cluster).archive_state().unwrap().rules;
    assert_eq!(rules.rules.iter().filter(|rule| rule.pattern.starts_with('t')).count(), KEEP_RULES_MAX);
}

#[test]
fn kept_pattern_raises_the_cluster_version() {
    let mut cluster = unpack_node("one-order-c8fbfd8f", |_| ());
    let backup = cluster.path("backup");
    restore(&mut cluster, &backup, &["--keep", "orders"]).expect_code(0);
    cluster.nodes[0].start();
    assert_eq!(client(&cluster).archive_state().unwrap().rules.keeps_topic_from("orders").0, 1);
}

#[test]
fn restore_shows_the_events_that_it_gives_up() {
    let mut cluster = TestCluster::start_with(1, keep_briefly);
    tercet(&cluster, "topic keep orders --forever").expect_code(0);
    publish(&client(&cluster), "orders", &["ada"]);
    wait_archived(&client(&cluster));
    let backup = back_up(&cluster);
    super::backup_updates::remove_archive(&backup);
    let shown = ["events from offset 1 to 1"];
    assert_says(&restore(&mut cluster, &backup, &[]).expect_code(4), &shown);
    assert_says(&restore(&mut cluster, &backup, &["--accept-loss"]).expect_code(0), &shown);
}
