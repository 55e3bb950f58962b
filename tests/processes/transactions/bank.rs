//! Eight clients move money between 20 accounts, while leaders are killed and frozen.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use rustix::process::Signal;
use tercet::base::prng::Prng;
use tercet::{Cluster, Error, Event, Row, Transaction, Transactions};

use super::{build, commit, connect, open, read_log};
use crate::cluster::{TestCluster, wait_for};

const CLIENTS: u64 = 8;
const ACCOUNTS: u8 = 20;
const FIRST_BALANCE: i64 = 1000;

#[derive(Default)]
struct Results {
    /// The offset of each transfer that succeeded, by its id.
    stored: BTreeMap<String, u64>,
    conflicts: u64,
    unknown: u64,
}

fn balance_of(row: &Row) -> i64 {
    String::from_utf8_lossy(&row.value).parse().expect("a number")
}

fn assert_sum(rows: &[Row]) {
    assert_eq!(rows.iter().map(balance_of).sum::<i64>(), i64::from(ACCOUNTS) * FIRST_BALANCE, "{rows:?}");
}

/// `None`: a conflict.
fn repeat_until_known(
    transactions: &Transactions,
    write: &Transaction,
    results: &mut Results,
) -> Option<u64> {
    wait_for("a result", || match transactions.commit(write) {
        Ok(stored) => Some(Some(stored.offset)),
        Err(Error::Conflict { .. }) => Some(None),
        Err(error) => {
            let is_unknown = matches!(error, Error::UnknownResult { .. });
            assert!(is_unknown || error.is_temporary(), "{error}");
            results.unknown += u64::from(is_unknown);
            None
        }
    })
}

/// Runs until `running` is dropped.
fn transfer(client: &Cluster, number: u64, running: &Weak<()>, successes: &AtomicU64) -> Results {
    let transactions = client.transactions();
    // Half of the clients read their lists in several pages.
    let mut accounts =
        open(client, "accounts").with_page_bytes(if number.is_multiple_of(2) { 300 } else { u32::MAX });
    let mut prng = Prng::new(number);
    let mut results = Results::default();
    for attempt in (0..).take_while(|_| running.strong_count() > 0) {
        let mut rows = wait_for("a list", || {
            accounts.list("").inspect_err(|it| assert!(it.is_temporary(), "{it}")).ok()
        });
        assert_sum(&rows);
        let id = format!("{number}-{attempt}");
        let amount = prng.between(1, 100) as i64;
        let mut write = build(|write| write.send(Event::new("transfers", &id)));
        write.id(&id);
        for change in [-amount, amount] {
            let row = rows.swap_remove(prng.below(rows.len() as u64) as usize);
            write.require("accounts", &row.key, Some(row.offset));
            write.put("accounts", &row.key, (balance_of(&row) + change).to_string());
        }
        match repeat_until_known(&transactions, &write, &mut results) {
            Some(offset) => {
                results.stored.insert(id, offset);
                successes.fetch_add(1, Ordering::Relaxed);
            }
            None => results.conflicts += 1,
        }
        std::thread::sleep(Duration::from_millis(prng.below(10)));
    }
    results
}

/// Each fault lasts until another leader has stored transfers.
fn upset_leaders(cluster: &mut TestCluster, faults: u32, successes: &AtomicU64) {
    let await_transfers = || {
        let goal = successes.load(Ordering::Relaxed) + 2 * CLIENTS;
        wait_for("transfers", || (successes.load(Ordering::Relaxed) >= goal).then_some(()));
    };
    for fault in 0..faults {
        await_transfers();
        let leader = cluster.leader();
        let node = &mut cluster.nodes[leader];
        if fault.is_multiple_of(2) {
            node.kill();
            await_transfers();
            node.start();
        } else {
            node.signal(Signal::STOP);
            await_transfers();
            node.signal(Signal::CONT);
        }
    }
}

pub fn move_money(faults: u32) {
    let mut cluster = TestCluster::start(3);
    let client = connect(&cluster);
    commit(&client, |write| {
        (0..ACCOUNTS).for_each(|key| write.put("accounts", [key], FIRST_BALANCE.to_string()))
    })
    .expect("a leader");
    let successes = &AtomicU64::new(0);
    let results: Vec<Results> = std::thread::scope(|scope| {
        // A panic drops it too.
        let running = Arc::new(());
        let start = |number| {
            // The shorter timeouts end during an election.
            let own = connect(&cluster).with_timeout(Duration::from_millis(200_u64 << (number / 2)));
            let running = Arc::downgrade(&running);
            scope.spawn(move || transfer(&own, number, &running, successes))
        };
        let threads: Vec<_> = (0..CLIENTS).map(start).collect();
        upset_leaders(&mut cluster, faults, successes);
        drop(running);
        threads.into_iter().map(|thread| thread.join().expect("no panic")).collect()
    });

    assert_sum(&open(&client, "accounts").list("").expect("a leader"));
    let conflicts: u64 = results.iter().map(|results| results.conflicts).sum();
    let unknown: u64 = results.iter().map(|results| results.unknown).sum();
    let mut stored: BTreeMap<_, _> = results.into_iter().flat_map(|results| results.stored).collect();
    println!("{} transfers, {conflicts} conflicts, {unknown} unknown results", stored.len());
    for writes in read_log(&client)[ACCOUNTS.into()..].chunks(3) {
        assert_eq!(stored.remove(&writes[0].body), Some(writes[0].offset), "{writes:?}");
        assert_eq!(writes[0].index, writes[2].index, "{writes:?}");
    }
    assert!(stored.is_empty(), "not in the log: {stored:?}");
}
