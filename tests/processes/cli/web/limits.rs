//! More clients than there are connections, descriptors or memory for.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use rustix::process::Signal;

use super::protocol::send_raw;
use super::{Web, start_reader};
use crate::cluster::TestCluster;

const CONNECTIONS: usize = 256;
const POST_LINES: &str = "POST /v1/events?topic=t&lines=true HTTP/1.1\r\nHost: localhost\r\n";
/// In KiB. It counts all addresses that the process has reserved, so no other limit of this size is stricter.
const MEMORY: &str = "ulimit -v 524288";

fn read_status(stream: &mut TcpStream) -> u16 {
    let mut head = [0; 12];
    stream.read_exact(&mut head).expect("an answer");
    String::from_utf8_lossy(&head[9..]).parse().expect("a status")
}

fn count_events(web: &Web) -> usize {
    web.get("/v1/events?body_max=0").1.lines().count()
}

#[test]
fn each_request_of_a_burst_is_answered() {
    let cluster = TestCluster::start(1);
    let web = Web::start(&cluster, &["--allow-publish"]);
    let mut streams: Vec<TcpStream> = (0..400).map(|_| send_raw(&web, "")).collect();
    // A busy client needs a moment until it sends.
    std::thread::sleep(Duration::from_millis(500));
    for stream in &mut streams {
        // If this fails, the refusal is there already.
        let _ = stream
            .write_all(b"POST /v1/events?topic=t HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1\r\n\r\n1");
    }
    let statuses: Vec<u16> = streams.iter_mut().map(read_status).collect();
    assert!(statuses.iter().all(|status| [200, 503].contains(status)), "{statuses:?}");
    assert_eq!(count_events(&web), statuses.iter().filter(|status| **status == 200).count());
}

#[test]
fn silent_connections_make_space() {
    let cluster = TestCluster::start(1);
    let web = Web::start(&cluster, &[]);
    let mut silent: Vec<TcpStream> = (0..CONNECTIONS).map(|_| send_raw(&web, "GET /")).collect();
    assert_eq!(web.get("/v1/status").0, 200);
    // Not all of them have to go.
    silent.iter_mut().for_each(|stream| drop(stream.write_all(b" HTTP/1.0\r\n\r\n")));
    assert!(silent.iter_mut().map(read_status).any(|status| status == 503));
}

#[test]
fn readers_leave_descriptors_for_others() {
    let cluster = TestCluster::start(1);
    for (limit, served) in [("ulimit -S -n 256", 50), ("ulimit -n 256", 32)] {
        let web = Web::start_after(limit, &cluster, &["--allow-publish"]);
        let readers: Vec<_> = (0..50).map(|_| start_reader(&web, "follow=true&from=latest")).collect();
        let statuses: Vec<&str> = readers.iter().map(|(status, _)| status.as_str()).collect();
        assert_eq!(statuses, [vec!["200"; served], vec!["503"; 50 - served]].concat(), "{limit}");
        assert_eq!(web.post("/v1/events?topic=t", "1").0, 200);
        assert_eq!(web.warnings.contains("allows only 32 readers"), served == 32, "{}", web.warnings);
    }
}

#[test]
fn paused_senders_block_no_upload() {
    let cluster = TestCluster::start(1);
    let web = Web::start(&cluster, &["--allow-publish"]);
    // Together more than the memory for incomplete lines, and for complete ones.
    let line = |number: usize| format!("{number:02}").repeat(500_000);
    let head = format!("{POST_LINES}Transfer-Encoding: chunked\r\n\r\n{:x}\r\n", line(0).len());
    let mut paused: Vec<TcpStream> =
        (0..56).map(|number| send_raw(&web, &(head.clone() + &line(number)))).collect();
    assert_eq!(web.post("/v1/events?topic=other&lines=true", line(99)).0, 200);
    for stream in &mut paused {
        stream.write_all(b"\r\n0\r\n\r\n").expect("an open stream");
        assert_eq!(read_status(stream), 200);
    }
    assert!(cluster.read(0, "t") == (0..56).map(|number| line(number) + "\n").collect::<String>().as_bytes());
}

fn long_line() -> String {
    "x".repeat(999_999) + "\n"
}

/// Sends a line this often on each connection. The nodes pause once all have begun. Returns the statuses.
fn upload(
    cluster: &TestCluster,
    web: &Web,
    connections: usize,
    (line, count): (&str, usize),
    pause: Duration,
) -> Vec<u16> {
    let body = line.repeat(count);
    let head = format!("{POST_LINES}Expect: 100-continue\r\nContent-Length: {}\r\n\r\n", body.len());
    let mut streams: Vec<TcpStream> = (0..connections).map(|_| send_raw(web, &head)).collect();
    streams.iter_mut().for_each(|stream| stream.read_exact(&mut [0; 25]).expect("100 Continue"));
    cluster.nodes.iter().for_each(|node| node.signal(Signal::STOP));
    std::thread::scope(|scope| {
        let body = body.as_bytes();
        let send = |mut stream: TcpStream| {
            scope.spawn(move || {
                // If this fails, the error is there already.
                let _ = stream.write_all(body);
                read_status(&mut stream)
            })
        };
        let senders: Vec<_> = streams.into_iter().map(send).collect();
        std::thread::sleep(pause);
        cluster.nodes.iter().for_each(|node| node.signal(Signal::CONT));
        senders.into_iter().map(|sender| sender.join().expect("an answer")).collect()
    })
}

#[test]
fn uploads_share_their_memory() {
    let cluster = TestCluster::start(1);
    let web = Web::start_after("ulimit -v 262144", &cluster, &["--allow-publish"]);
    assert_eq!(upload(&cluster, &web, 24, (&long_line(), 10), Duration::from_secs(2)), [200; 24]);
}

/// `.ci/deep` runs this module, because it writes gigabytes.
mod deep {
    use super::{CONNECTIONS, Duration, MEMORY, TestCluster, Web, count_events, long_line, upload};

    #[test]
    fn all_connections_upload_with_limited_memory() {
        let cluster = TestCluster::start(1);
        let web = Web::start_after(MEMORY, &cluster, &["--allow-publish"]);
        assert_eq!(
            upload(&cluster, &web, CONNECTIONS, (&long_line(), 3), Duration::ZERO),
            [200; CONNECTIONS]
        );
        assert_eq!(count_events(&web), 3 * CONNECTIONS);
        let statuses = upload(&cluster, &web, CONNECTIONS, (&long_line(), 3), Duration::from_secs(10));
        assert!(statuses.iter().all(|status| [200, 503, 504].contains(status)), "{statuses:?}");
        let stored = statuses.iter().filter(|status| **status == 200).count();
        assert!(count_events(&web) >= 3 * (CONNECTIONS + stored));
    }

    #[test]
    fn short_lines_wait_within_the_budget() {
        let cluster = TestCluster::start(1);
        let web = Web::start_after(MEMORY, &cluster, &["--allow-publish"]);
        let statuses = upload(&cluster, &web, CONNECTIONS, ("\n", 1_000_000), Duration::from_secs(35));
        assert!(
            statuses.iter().all(|status| [200, 503, 504].contains(status)) && statuses.contains(&503),
            "{statuses:?}"
        );
        assert_eq!(web.post("/v1/events?topic=t&lines=true", "1").0, 200);
    }
}
