//! Writes of tables and transactions that the network delays until their call has failed.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tercet::{Cluster, Error, Event, Table, Transaction, Transactions};

use super::tables::client;
use crate::cluster::{TestCluster, wait_for};

/// The connections to the node that are held back, each with its unsent bytes. `None`: the proxy holds no further ones.
type Held = Arc<Mutex<Option<Vec<(TcpStream, Vec<u8>)>>>>;

fn forward(mut client: TcpStream, mut node: TcpStream, held: &Held) -> io::Result<()> {
    let mut answers = node.try_clone()?;
    let mut back = client.try_clone()?;
    std::thread::spawn(move || io::copy(&mut answers, &mut back));
    let mut buffer = vec![0; 1 << 16];
    loop {
        let count = client.read(&mut buffer)?;
        let bytes = &buffer[..count];
        let has_row = bytes.windows(10).any(|part| part == b"tercet.row");
        match held.lock().expect("no panic").as_mut().filter(|_| has_row) {
            Some(held) => break held.push((node, bytes.to_vec())),
            None if count == 0 => break node.shutdown(Shutdown::Both)?,
            None => node.write_all(bytes)?,
        }
    }
    Ok(())
}

/// `fail` makes a call whose rows arrive only after `repair`. Returns the value of the key `k` after that.
fn deliver_late<T>(
    open: fn(&Cluster) -> T,
    fail: fn(&mut T) -> bool,
    repair: fn(&mut T) -> bool,
) -> Option<Vec<u8>> {
    let cluster = TestCluster::start(1);
    let held = Held::new(Mutex::new(Some(Vec::new())));
    let proxy = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = proxy.local_addr().expect("an address").to_string();
    let node = cluster.servers();
    let shared = Arc::clone(&held);
    std::thread::spawn(move || {
        for client in proxy.incoming().flatten() {
            let node = TcpStream::connect(&node);
            let held = Arc::clone(&shared);
            std::thread::spawn(move || forward(client, node?, &held));
        }
    });
    let mut direct = client(&cluster).table("t").expect("a name");
    direct.put("k", "old").expect("a leader");
    let delayed = Cluster::new(&address).expect("an address").with_timeout(Duration::from_millis(500));
    let mut delayed = open(&delayed);
    let late = wait_for("a held write", || {
        assert!(fail(&mut delayed));
        held.lock().expect("no panic").take_if(|held| !held.is_empty())
    });
    wait_for("a call that succeeds", || repair(&mut delayed).then_some(()));
    direct.put("k", "new").expect("a leader");
    let frames = || cluster.status()[0]["counters"]["dispatcher_publish_frames"].as_u64().expect("a counter");
    let before = frames();
    for (mut node, bytes) in late {
        node.write_all(&bytes).expect("an open connection");
    }
    wait_for("the late write", || (frames() > before).then_some(()));
    direct.put("later", "").expect("a leader");
    direct.get("k").expect("a leader").map(|row| row.value)
}

fn open_table(cluster: &Cluster) -> Table {
    cluster.table("t").expect("a name")
}

#[test]
fn failed_clear_deletes_no_later_row() {
    let value = deliver_late(open_table, |table| table.clear().is_err(), |table| table.clear().is_ok());
    assert_eq!(value.as_deref(), Some(&b"new"[..]));
}

#[test]
fn failed_put_overwrites_no_later_row() {
    let value =
        deliver_late(open_table, |table| table.put("k", "stale").is_err(), |table| table.get("k").is_ok());
    assert_eq!(value.as_deref(), Some(&b"new"[..]));
}

/// The table `t` is not the first one of the transaction.
fn fail_transaction(transactions: &Transactions) -> bool {
    let mut write = Transaction::new();
    write.put("other", "k", "stale");
    write.put("t", "k", "stale");
    // On a busy machine, the time can end before the request is sent.
    wait_for("an unknown result", || {
        matches!(transactions.commit(&write).expect_err("no answer"), Error::UnknownResult { .. })
            .then_some(true)
    })
}

#[test]
fn transaction_fences_an_unknown_one_with_no_table_open() {
    let commit_event = |transactions: &mut Transactions| {
        let mut write = Transaction::new();
        write.send(Event::new("events", ""));
        transactions.commit(&write).is_ok()
    };
    let value =
        deliver_late(Cluster::transactions, |transactions| fail_transaction(transactions), commit_event);
    assert_eq!(value.as_deref(), Some(&b"new"[..]));
}

#[test]
fn list_fences_the_transaction_of_a_dropped_handle() {
    let fail = |cluster: &mut Cluster| fail_transaction(&cluster.transactions());
    let value = deliver_late(Cluster::clone, fail, |cluster| open_table(cluster).list("").is_ok());
    assert_eq!(value.as_deref(), Some(&b"new"[..]));
}
