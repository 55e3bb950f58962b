//! Transactions through the Rust client. `cli/late_writes.rs` has those without a result.

mod bank;
mod requests;

use std::assert_matches;
use std::sync::Barrier;
use std::time::Duration;

use tercet::base::limits::{
    CONDITIONS_MAX, EVENT_BODY_BYTES_MAX, EVENT_BYTES_MAX, KEY_BYTES_MAX, WRITES_MAX,
};
use tercet::{Cluster, Committed, Due, Error, Event, StartAt, Table, Transaction};

use crate::cluster::{LIMIT, TestCluster, run, unused_address, wait_for};

const HOUR: Duration = Duration::from_secs(3600);

fn connect(cluster: &TestCluster) -> Cluster {
    Cluster::new(&cluster.servers()).expect("addresses").with_timeout(LIMIT)
}

fn open(client: &Cluster, table: &str) -> Table {
    client.table(table).expect("a name")
}

fn version_of(table: &mut Table, key: &str) -> Option<u64> {
    table.get(key).expect("a leader").map(|row| row.offset)
}

fn build(fill: impl FnOnce(&mut Transaction)) -> Transaction {
    let mut write = Transaction::new();
    fill(&mut write);
    write
}

fn commit(client: &Cluster, fill: impl FnOnce(&mut Transaction)) -> Result<Committed, Error> {
    client.transactions().commit(&build(fill))
}

fn last_offset(client: &Cluster) -> u64 {
    client.last_offset().expect("a leader").unwrap_or(0)
}

#[derive(Debug)]
struct Logged {
    offset: u64,
    index: u64,
    topic: String,
    body: String,
}

fn read_log(client: &Cluster) -> Vec<Logged> {
    let mut subscriber = client.subscribe_to(StartAt::Earliest, &["*", "tercet.later.*"]).expect("a node");
    let read = |_| {
        let event = subscriber.next(LIMIT).expect("a node").expect("an event");
        let body = String::from_utf8_lossy(event.body).into_owned();
        Logged { offset: event.offset, index: event.index, topic: event.topic.to_owned(), body }
    };
    (0..last_offset(client)).map(read).collect()
}

/// Waits until all timers have fired, and returns the bodies of the topic `due`.
fn read_fired(client: &Cluster) -> Vec<String> {
    wait_for("no timers", || client.timers().list("due", 1).expect("a leader").is_empty().then_some(()));
    read_log(client).into_iter().filter(|event| event.topic == "due").map(|event| event.body).collect()
}

#[track_caller]
fn assert_error(result: Result<Committed, Error>, part: &str) -> Error {
    let error = result.expect_err(part);
    let text = error.to_string();
    assert!(text.contains(part) && !text.contains('\n'), "'{part}' is not in: {text}");
    assert!(!matches!(error, Error::UnknownResult { .. }), "{text}");
    error
}

#[test]
fn all_kinds_of_writes_share_one_entry() {
    let cluster = TestCluster::start_with(1, |settings| settings.batch.events_max = 2);
    let client = connect(&cluster);
    let mut rows = open(&client, "t");
    let before = commit(&client, |write| {
        write.require("t", "old", None);
        write.put("t", "old", "");
        write.send_later(Event::new("due", ""), Due::after(HOUR).named("old"));
    });
    assert_eq!(before.expect("a leader").offset, 1);
    let stored = commit(&client, |write| {
        write.require("t", "old", Some(1));
        write.require("tercet.later.due", "old", Some(2));
        write.send(Event::new("orders", "o1"));
        write.put("other", "new", "first");
        write.put("t", "new", "second");
        write.put_expiring("t", "short", "", HOUR);
        write.delete("t", "old");
        write.cancel("due", "old");
        write.send_later(Event::new("due", ""), Due::after(HOUR).named("new"));
    });
    assert_matches!(stored, Ok(Committed { offset: 3, is_duplicate: false, .. }));
    let listed = rows.list("").expect("a leader").into_iter().map(|row| (row.offset, row.expiry.is_some()));
    assert_eq!(Vec::from_iter(listed), [(5, false), (6, true)]);
    let timers = client.timers().list("due", 10).expect("a leader");
    assert_eq!(Vec::from_iter(timers.iter().map(|timer| timer.offset)), [9]);
    let log = read_log(&client);
    assert!(log.len() == 9 && log[2].index == log[8].index, "{log:?}");
}

#[test]
fn largest_transaction_checks_each_condition() {
    let cluster = TestCluster::start(1);
    let client = connect(&cluster);
    // It keeps the pool, so all calls have one producer.
    let mut rows = open(&client, "t");
    let commit_with = |wrong: Option<usize>, first_bytes: usize| {
        commit(&client, |write| {
            for at in 0..CONDITIONS_MAX {
                write.require("t", [at as u8; KEY_BYTES_MAX], (wrong == Some(at)).then_some(at as u64 + 1));
            }
            write.put("t", "large", vec![0; first_bytes]);
            (1..WRITES_MAX).for_each(|_| write.send(Event::new("orders", "")));
        })
    };
    assert_error(commit_with(Some(1), 0), "conflict");
    assert_eq!(rows.put("the tables begin", ""), Ok(1));
    for wrong in 0..CONDITIONS_MAX {
        assert_error(commit_with(Some(wrong), 0), "conflict");
    }
    assert_eq!(commit_with(None, EVENT_BODY_BYTES_MAX / 10 * 9).expect("a leader").offset, 2);
    let log = read_log(&client);
    assert_eq!(log.len(), 1 + WRITES_MAX);
    assert_eq!(log[1].index, log[WRITES_MAX].index);
}

#[test]
fn bad_input_needs_no_cluster() {
    let client =
        Cluster::new(&unused_address()).expect("an address").with_timeout(Duration::from_millis(100));
    let event = Event::new("orders", "");
    let with_id = event.with_attributes(&[("tercet.id", b"other")]);
    let refuse = |part: &str, fill: &dyn Fn(&mut Transaction)| {
        let mut write = build(|write| write.send(event));
        fill(&mut write);
        assert_eq!(assert_error(client.transactions().commit(&write), part).exit_code(), 2, "{part}");
    };
    assert_error(commit(&client, |_| ()), "it has 0 events, rows and timers; use 1 to 1024");
    assert_error(commit(&client, |write| write.require("t", "k", None)), "it has 0 events");
    refuse("1025 events, rows and timers; use 1 to 1024", &|write| {
        (0..WRITES_MAX).for_each(|_| write.send(event))
    });
    refuse("17 conditions; use at most 16", &|write| {
        (0..=CONDITIONS_MAX).for_each(|_| write.require("t", "k", None))
    });
    refuse(&format!("the limit is {EVENT_BYTES_MAX}; use fewer"), &|write| {
        (0..2).for_each(|key| write.put("t", [key], vec![0; EVENT_BYTES_MAX / 2]));
    });
    refuse("writes 'k' of 't' twice", &|write| (0..2).for_each(|_| write.put("t", "k", "")));
    refuse("no row has the offset 0", &|write| write.require("t", "k", Some(0)));
    let attributes: [(&str, &[u8]); 64] = [("a", b""); 64];
    refuse("the limit is 64, so remove 1", &|write| write.send(event.with_attributes(&attributes)));
    let delayed = event.with_attributes(&attributes[..60]);
    refuse("too many attributes; remove 1", &|write| write.send_later(delayed, Due::after(HOUR)));
    refuse("its id has 0 bytes", &|write| write.id(""));
    refuse("its id has 256 bytes", &|write| write.id([b'x'; 256]));
    refuse("a later event has the attribute", &|write| write.send(with_id));
    refuse("bad key", &|write| write.require("t", [0; KEY_BYTES_MAX + 1], None));
    refuse("bad key", &|write| write.delete("t", ""));
    refuse("bad table name", &|write| write.require(&"t".repeat(256), "k", None));
    refuse("bad table name", &|write| write.put("t*", "k", ""));
    refuse("bad topic", &|write| write.send(Event::new("a b", "")));
    refuse("bad name of a timer", &|write| write.cancel("due", ""));
    refuse("100 years", &|write| write.send_later(event, Due::after(Duration::MAX)));
    let mut two_ids = build(|write| write.send(with_id));
    two_ids.id("own");
    assert_error(client.transactions().commit(&two_ids), "its first event has another id");
}

#[test]
fn id_counts_for_any_first_write() {
    let mut cluster = TestCluster::start(1);
    let firsts: [fn(&mut Transaction); 5] = [
        |write| write.send(Event::new("orders", "")),
        |write| write.put("puts", "k", ""),
        |write| write.delete("deletes", "k"),
        |write| write.cancel("cancels", "k"),
        |write| write.send_later(Event::new("due", "once"), Due::after(Duration::ZERO)),
    ];
    let commit_all = |client: &Cluster, version| {
        let transactions = client.transactions();
        Vec::from_iter(firsts.into_iter().zip(0_u8..).map(|(first, key)| {
            let mut write = build(first);
            write.id([b'0' + key]);
            write.require("t", [key], version);
            write.put("t", [key], "");
            transactions.commit(&write).map(|stored| (stored.offset, stored.is_duplicate))
        }))
    };
    let client = connect(&cluster);
    assert!(commit_all(&client, Some(7)).iter().all(|result| matches!(result, Err(Error::Conflict { .. }))));
    let offsets = [1, 3, 5, 7, 9];
    assert_eq!(commit_all(&client, None), offsets.map(|offset| Ok((offset, false))));
    assert_eq!(read_fired(&client), ["once"]);
    let end = last_offset(&client);
    cluster.kill_and_restart();
    assert_eq!(commit_all(&connect(&cluster), None), offsets.map(|offset| Ok((offset, true))));
    assert_eq!(last_offset(&client), end);
}

#[test]
fn plain_events_and_transactions_share_ids() {
    let cluster = TestCluster::start(1);
    let client = connect(&cluster);
    let mut publisher = client.publisher("p").expect("a leader");
    let event = Event::new("orders", "");
    let mut publish = |id: &str| publisher.publish(event.with_attributes(&[("tercet.id", id.as_bytes())]));
    let transactions = client.transactions();
    let commit_with = |id: &str| {
        let mut write = build(|write| write.send(event));
        write.id(id);
        write.put("t", id, "");
        transactions.commit(&write).map(|stored| (stored.offset, stored.is_duplicate))
    };
    assert!(!publish("a").expect("a leader").is_duplicate);
    assert_matches!(commit_with("a"), Err(Error::IdReused { offset: Some(1), .. }));
    assert_eq!(commit_with("b"), Ok((2, false)));
    assert_matches!(publish("b"), Err(Error::IdReused { offset: Some(2), .. }));
    let mut same = build(|write| write.send(event));
    same.id("a");
    assert_eq!(transactions.commit(&same).map(|stored| (stored.offset, stored.is_duplicate)), Ok((1, true)));
    assert_eq!(last_offset(&client), 3);
}

#[test]
fn version_from_before_a_restore_is_refused() {
    let mut cluster = TestCluster::start(1);
    let put = |cluster: &TestCluster, value| open(&connect(cluster), "t").put("k", value).expect("a leader");
    put(&cluster, "100");
    let backup = cluster.path("backup").display().to_string();
    run(&["backup", "--servers", &cluster.servers(), "--output", &backup]).expect_code(0);
    put(&cluster, "1000");
    let old = connect(&cluster);
    let version = version_of(&mut open(&old, "t"), "k");
    let subscribed = connect(&cluster);
    assert_eq!(read_log(&subscribed).len(), 2);
    cluster.restore(&backup);
    let new_version = Some(put(&cluster, "5"));

    let withdraw = |write: &mut Transaction| {
        write.require("t", "k", version);
        write.put("t", "k", "0");
    };
    for client in [&old, &subscribed, &connect(&cluster)] {
        assert_matches!(commit(client, withdraw), Err(Error::Conflict { .. }));
    }
    assert_eq!(version_of(&mut open(&old, "t"), "k"), new_version);
    open(&old, "t").put_if("k", "0", new_version).expect("the program needs no restart");
}

#[test]
fn write_skew_is_impossible() {
    let cluster = TestCluster::start(1);
    let client = connect(&cluster);
    let mut rows = open(&client, "on-call");
    let barrier = Barrier::new(2);
    for round in 0..30 {
        let writes = [["ada", "bob"], ["bob", "ada"]].map(|[own, other]| {
            build(|write| {
                write.require("on-call", own, version_of(&mut rows, own));
                write.require("on-call", other, version_of(&mut rows, other));
                write.put("on-call", own, "off");
            })
        });
        let race = |write| {
            barrier.wait();
            client.transactions().commit(write)
        };
        let results = std::thread::scope(|scope| {
            let other = scope.spawn(|| race(&writes[0]));
            [race(&writes[1]), other.join().expect("no panic")]
        });
        let has_one_winner =
            matches!(results, [Ok(_), Err(Error::Conflict { .. })] | [Err(Error::Conflict { .. }), Ok(_)]);
        assert!(has_one_winner, "round {round}: {results:?}");
    }
}

#[test]
fn timers_fire_once_after_the_producer_is_forgotten() {
    let cluster = TestCluster::start(1);
    let client = connect(&cluster);
    let transactions = client.transactions();
    transactions.commit(&build(|write| write.put("t", "k", ""))).expect("a leader");
    let mut producers = client.producers().expect("a leader").into_iter();
    let pooled =
        producers.find(|producer| producer.name.starts_with("anonymous-")).expect("the pool's producer");
    client.delete_producer(&pooled.name).expect("a leader");
    let timers = build(|write| {
        write.send_later(Event::new("due", "a"), Due::after(Duration::ZERO));
        write.send_later(Event::new("due", "b"), Due::after(Duration::from_millis(1)));
    });
    transactions.commit(&timers).expect("a new producer");
    assert_eq!(read_fired(&client), ["a", "b"]);
}

#[test]
fn full_tables_refuse_the_whole_transaction() {
    let cluster = TestCluster::start_with(1, |settings| settings.tables.bytes_max = 2000);
    let client = connect(&cluster);
    let hurried = client.clone().with_timeout(Duration::from_millis(300));
    let fill = build(|write| {
        write.id("fill");
        write.put("t", "large", [0; 1000]);
    });
    client.transactions().commit(&fill).expect("a leader");
    let mut attempt = 0;
    let refusal = wait_for("full tables", || {
        attempt += 1;
        let result = commit(&hurried, |write| {
            let body = attempt.to_string();
            write.require("t", "large", Some(1));
            write.send(Event::new("orders", &body));
            (0..2).for_each(|_| write.send_later(Event::new("due", &body), Due::after(HOUR)));
        });
        matches!(result, Err(Error::TablesFull { .. })).then_some(result)
    });
    assert_error(refusal, "tables.bytes_max is 2000");
    assert!(client.transactions().commit(&fill).expect("a leader").is_duplicate);
    let way_out = commit(&client, |write| {
        write.require("t", "large", Some(1));
        write.send(Event::new("orders", ""));
        write.delete("t", "large");
    });
    way_out.expect("no row grows");
    assert!(read_log(&client).iter().all(|event| event.body != attempt.to_string()));
}

#[test]
fn each_part_needs_its_permission() {
    let dir = tempfile::tempdir().expect("a directory");
    let clients = "[desk]\npublish = ['orders', 'blind']\nread = ['limits']\n";
    let cluster = crate::cli::permissions::start(dir.path(), &["desk"], clients);
    let client = connect(&cluster).with_tls_cert(dir.path().join("desk.pem")).expect("a certificate");
    let commit_with = |add: fn(&mut Transaction)| {
        commit(&client, |write| {
            write.id("desk/1");
            write.require("limits", "k", None);
            write.send(Event::new("orders", ""));
            write.put("blind", "k", "");
            add(write);
        })
    };
    assert_error(commit_with(|write| write.require("blind", "k", None)), "may not read the table 'blind'");
    assert_error(commit_with(|write| write.delete("limits", "k")), "may not publish to 'limits'");
    assert_error(commit_with(|write| write.send(Event::new("fills", ""))), "may not publish to 'fills'");
    assert_error(commit_with(|write| write.cancel("due", "k")), "may not publish to 'due'");
    assert_error(commit_with(|write| write.id("other/1")), "may not use the id");
    assert_matches!(commit_with(|_| ()), Ok(Committed { offset: 1, is_duplicate: false, .. }));
}

#[test]
fn write_to_a_state_stores_nothing() {
    let cluster = TestCluster::start(1);
    let client = connect(&cluster);
    let _consumer = open(&client, "a").consumer("sums", StartAt::Earliest, &["orders"]).expect("a leader");
    let write = build(|write| ["plain", "a"].into_iter().for_each(|table| write.put(table, "k", "")));
    assert_error(client.transactions().commit(&write), "'a' is the state of the consumer 'sums'");
    assert_eq!(last_offset(&client), 0);
}

#[test]
fn due_row_counts_until_its_delete() {
    let cluster = TestCluster::start(1);
    let client = connect(&cluster);
    let mut rows = open(&client, "t");
    for ms in 1..20 {
        let version = rows.put_expiring("lease", "held", Duration::from_millis(ms)).expect("a leader");
        let write = build(|write| {
            write.require("t", "none", None);
            write.require("t", "lease", Some(version));
            write.send(Event::new("work", ""));
        });
        let mut results = (0..100_000).map(|_| client.transactions().commit(&write));
        assert_error(results.find(Result::is_err).expect("an expiry"), "conflict");
        assert_eq!(version_of(&mut rows, "lease"), None);
    }
    let log = read_log(&client);
    let is_delete = |event: &Logged| event.topic == "t" && event.body.is_empty();
    assert!(!log.windows(2).any(|pair| is_delete(&pair[0]) && pair[1].topic == "work"), "{log:?}");
}

#[test]
fn row_with_a_token_fences_the_old_holder_of_a_lock() {
    let cluster = TestCluster::start(1);
    let client = connect(&cluster);
    let mut locks = open(&client, "locks");
    let mut fences = open(&client, "fences");
    let work_if = |table, version| {
        commit(&client, |write| {
            write.require(table, "job", Some(version));
            write.send(Event::new("work", ""));
        })
    };
    let first = locks.lock("job", Duration::from_secs(2), LIMIT).expect("a leader").expect("a free lock");
    let first_fence = fences.put_if("job", first.token().to_string(), None).expect("a leader");
    wait_for("a renewal", || (version_of(&mut locks, "job") != Some(first.token())).then_some(()));
    assert_error(work_if("locks", first.token()), "conflict");
    work_if("fences", first_fence).expect("the newest token");
    drop(first);
    let second = locks.lock("job", HOUR, LIMIT).expect("a leader").expect("a free lock");
    let second_fence = fences.put_if("job", second.token().to_string(), Some(first_fence)).expect("a leader");
    assert_error(work_if("fences", first_fence), "conflict");
    work_if("fences", second_fence).expect("the newest token");
}

#[test]
fn transfers_keep_their_sum_through_a_kill() {
    bank::move_money(1);
}

mod deep {
    #[test]
    fn transfers_keep_their_sum_through_50_kills_and_freezes() {
        super::bank::move_money(50);
    }
}

#[test]
fn condition_that_guards_nothing_is_refused() {
    let cluster = TestCluster::start(1);
    let client = connect(&cluster);
    let open_account = |has_row: bool| {
        commit(&client, |write| {
            write.require("accounts", "ann", None);
            write.send(Event::new("accounts", "opened").with_attributes(&[("key", b"ann")]));
            if has_row {
                write.put("accounts", "ann", "0");
            }
        })
    };
    let error = open_account(false).expect_err("no row");
    assert_matches!(&error, Error::BadName(text) if text.contains("use `put`"));
    let delayed =
        |write: &mut Transaction| write.send_later(Event::new("accounts", "opened"), Due::after(HOUR));
    let other_row = |write: &mut Transaction| {
        write.send(Event::new("accounts", "opened").with_attributes(&[("key", b"ann")]));
        write.put("accounts", "count", "1");
    };
    for fill in [delayed, other_row] {
        let mut write = build(fill);
        write.require("accounts", "ann", None);
        assert_error(client.transactions().commit(&write), "use `put`");
    }
    let elsewhere = commit(&client, |write| {
        write.require("bans", "ann", None);
        write.send(Event::new("visits", "ann"));
    });
    assert_eq!(elsewhere.map(|committed| committed.offset), Ok(1));
    assert_eq!(open_account(true).map(|committed| committed.offset), Ok(2));
    assert_matches!(open_account(true), Err(Error::Conflict { .. }));
}

#[test]
fn most_writes_share_one_entry() {
    let cluster = TestCluster::start(1);
    let client = connect(&cluster);
    commit(&client, |write| write.send(Event::new("in", ""))).expect("a leader");
    commit(&client, |write| (0..WRITES_MAX).for_each(|key| write.put("t", key.to_string(), "")))
        .expect("a leader");

    let mut consumer = client.consumer("c", StartAt::Earliest, "in").expect("a leader");
    let (_, mut outputs) = consumer.begin(LIMIT).expect("a leader").expect("an event");
    (0..WRITES_MAX).for_each(|_| outputs.send(Event::new("out", "")).expect("space"));
    consumer.commit(outputs).and_then(|()| consumer.flush()).expect("a leader");
    let sizes =
        Vec::from_iter(read_log(&client).chunk_by(|event, next| event.index == next.index).map(<[_]>::len));
    assert_eq!(sizes, [1, WRITES_MAX, WRITES_MAX]);
}

#[test]
fn rule_shortens_no_id_of_another_topic() {
    let cluster = TestCluster::start(1);
    let client = connect(&cluster);
    let transactions = client.transactions();
    let commit_to = |id: &str, topics: &[&str]| {
        let mut write = build(|write| topics.iter().for_each(|topic| write.send(Event::new(topic, ""))));
        write.id(id);
        transactions.commit(&write).map(|stored| (stored.offset, stored.is_duplicate))
    };
    assert_eq!(commit_to("d1", &["audit", "transfers"]), Ok((1, false)));
    cluster.forget_ids("audit");
    assert_eq!(commit_to("d1", &["audit", "transfers"]), Ok((1, true)));
    let event = Event::new("transfers", "").with_attributes(&[("tercet.id", b"d1")]);
    assert_matches!(client.publisher("p").expect("a leader").publish(event), Err(Error::IdReused { .. }));
}
