//! The client against scripted nodes on loopback, which speak the real protocol over real sockets.

mod background;
mod backup;
mod begin;
mod consumer;
mod ending;
mod fake;
mod key_and_id;
mod members;
mod moves;
mod polling;
mod process;
mod publisher;
mod publisher_failover;
mod publisher_trouble;
mod query;
mod shared;
mod subscriber;
mod transaction;
mod transfer;
mod wait;

use std::assert_matches;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use self::fake::{FakeCluster, dead_address};
use super::{Cluster, Consumer, Error, Publisher, StartAt, Subscriber};

/// A timeout that no test reaches.
const FOREVER: Duration = Duration::from_secs(3600);

/// Waits until `call` returns. The limit only keeps a test that fails from hanging.
#[track_caller]
fn wait_for_end<T: Send + 'static>(call: impl FnOnce() -> T + Send + 'static) -> T {
    let (sender, receiver) = std::sync::mpsc::channel();
    std::thread::spawn(move || sender.send(call()));
    receiver.recv_timeout(Duration::from_secs(60)).expect("the call returns")
}

/// Clients may move between threads.
const _: () = {
    const fn is_send<T: Send>() {}
    is_send::<Publisher>();
    is_send::<Subscriber>();
    is_send::<Consumer>();
    is_send::<super::Waker>();
    is_send::<Error>();
};

#[test]
fn bad_server_lists_are_explained() {
    let cluster = Cluster::new("127.0.0.1:9001, [::1]:9002,,127.0.0.1:9001").unwrap();
    let servers: Vec<String> = cluster.servers.iter().map(|server| server.address.to_string()).collect();
    assert_eq!(servers, ["127.0.0.1:9001", "[::1]:9002"]);
    assert_eq!(Cluster::at(&[dead_address(); 9]).unwrap().servers.len(), 1);
    let eight = (1..=8).map(|port| format!("127.0.0.1:{port}")).collect::<Vec<_>>().join(",");
    // Longer than a label can be, so nobody is asked.
    let unknown = format!("{}:9001", "x".repeat(64));
    for bad in ["", ",", "127.0.0.1", "::1", "127.0.0.1:99999", "no port", &eight, &unknown] {
        let error = Cluster::new(bad).unwrap_err();
        let lacks_port = ["127.0.0.1", "no port"].contains(&bad);
        assert_eq!(error.to_string().contains("the port is missing"), lacks_port, "{error}");
        assert_matches!(error, Error::BadServers { .. }, "{bad}: {error}");
        assert_eq!(error.exit_code(), 2);
        assert!(!error.to_string().contains('\n'));
    }
    let one_known = Cluster::new(&format!("{unknown},127.0.0.1:9001")).unwrap();
    assert_eq!(one_known.servers[1], cluster.servers[0]);
    assert_eq!(one_known.servers[0].known, [], "it may have an address later");
}

/// A DNS server that answers slowly, not at all, or only from the second request on.
fn look_up(name: &str) -> io::Result<Vec<SocketAddr>> {
    static WAS_ASKED: AtomicBool = AtomicBool::new(false);
    let (host, port) = name.split_once(':').unwrap();
    match host {
        "silent" => std::thread::sleep(Duration::from_secs(3600)),
        "slow" => std::thread::sleep(Duration::from_secs(1)),
        "new" if !WAS_ASKED.swap(true, Ordering::SeqCst) => return Err(io::ErrorKind::NotFound.into()),
        _ => {}
    }
    // Only the last one works.
    Ok((1..=3).rev().map(|host| ([127, 0, 0, host], port.parse().unwrap()).into()).collect())
}

#[test]
fn names_are_looked_up_at_the_same_time() {
    let cluster = FakeCluster::start(2);
    let [one, two] = [0, 1].map(|node: usize| cluster.addresses[node].port());
    for servers in [
        format!("silent:1,up:{one},silent:2"),
        format!("silent:1,slow:{one}"),
        format!("{},new:{one}", dead_address()),
        format!("silent:1,up:{two},silent:2,{}", dead_address()),
    ] {
        let client = Cluster::with_look_up(&servers, look_up).unwrap().with_timeout(Duration::from_secs(20));
        assert_eq!(client.last_offset(), Ok(None), "{servers}");
        client.subscribe(StartAt::Earliest, "").unwrap();
    }
    let client = Cluster::with_look_up(&format!("silent:1,up:{one}"), look_up).unwrap();
    let answers = client.status().unwrap();
    assert_eq!(answers.len(), 1, "a name without an address is left out: {answers:?}");
    assert_eq!(answers[0].1.as_ref().unwrap().node_id, 1);
}
