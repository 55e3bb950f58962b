//! Many clients and topics.

use tercet::kafka::wire::REQUEST_BYTES_MAX;

use super::Gateway;
use super::raw::{batch, fetch_request, produce_request, stamped};
use crate::cluster::TERCET;
use crate::cluster::{TestCluster, wait_for};

#[test]
fn announced_requests_need_no_memory() {
    let cluster = TestCluster::start(1);
    let maximum = rustix::process::getrlimit(rustix::process::Resource::Nofile).maximum;
    let _ = rustix::process::setrlimit(
        rustix::process::Resource::Nofile,
        rustix::process::Rlimit { current: maximum, maximum },
    );
    let gateway = Gateway::start(&cluster);
    println!("idle: {} MiB", gateway.peak_mib());
    assert!(gateway.peak_mib() < 32, "{} MiB", gateway.peak_mib());
    let mut clients: Vec<_> = (0..1000).map(|_| gateway.connect()).collect();
    for client in &mut clients {
        client.send(&[&(REQUEST_BYTES_MAX as u32).to_be_bytes()[..], &[0]].concat());
    }
    assert_eq!(gateway.connect().produce("t", &batch(&vec![[0; 1000]; 5000])), Ok(1));
    println!("peak: {} MiB", gateway.peak_mib());
    assert!(gateway.peak_mib() < 256, "{} MiB", gateway.peak_mib());
    clients.extend((0..30).map(|_| gateway.connect()));
    gateway.wait_log("1024 connections are open");
}

#[test]
fn few_open_files_lower_the_limits() {
    let cluster = TestCluster::start(1);
    let mut gateway = Gateway::start(&cluster);
    gateway.kill();
    let mut shell = std::process::Command::new("sh");
    shell.args(["-c", "ulimit -n 256 && exec \"$@\"", "sh"]).args(TERCET).args(&gateway.arguments);
    gateway.child =
        shell.stderr(std::fs::File::create(&gateway.log).expect("a file")).spawn().expect("a shell");
    gateway.wait_log("kafka is ready: ");
    gateway.wait_log("allows only 32 connections");
    let mut client = gateway.connect();
    for number in 0..100 {
        assert_eq!(client.produce(&format!("t{number}"), &stamped(0, &["x"])), Ok(number + 1));
    }
    assert_eq!(gateway.connect().read("t99", 1, 1), [(100, "x".to_owned())]);
}

#[test]
fn more_topics_than_publishers_and_subscribers() {
    let cluster = TestCluster::start(1);
    let gateway = Gateway::start(&cluster);
    let mut client = gateway.connect();
    let mut topics = (0..300).map(|number| (format!("t{number}"), 1)).collect::<Vec<_>>();
    assert!(client.fetch_all(&topics).iter().all(|fetched| *fetched == Ok((vec![], 1))));
    for sequence in [0, 1] {
        let requests = topics
            .iter()
            .map(|(topic, _)| produce_request(-1, topic, &stamped(sequence, &[sequence.to_string()])));
        client.send(&requests.collect::<Vec<_>>().concat());
        assert!(topics.iter().all(|_| client.produced().is_ok()));
    }
    // No topic ever becomes quiet, and each gets its turn.
    let mut sent = 2;
    let mut counts = vec![0; topics.len()];
    wait_for("events of each topic", || {
        client.send(
            &topics
                .iter()
                .flat_map(|(topic, _)| produce_request(0, topic, &batch(&[sent.to_string()])))
                .collect::<Vec<_>>(),
        );
        sent += 1;
        for (place, fetched) in client.fetch_all(&topics).into_iter().enumerate() {
            for (offset, value) in fetched.expect("records").0 {
                assert_eq!(value, counts[place].to_string());
                topics[place].1 = offset + 1;
                counts[place] += 1;
            }
        }
        counts.iter().all(|count| *count > 2).then_some(())
    });
}

mod deep {
    use std::io::Write;

    use rustix::process::Signal;

    use super::super::raw::changed;
    use super::{Gateway, TestCluster, batch, fetch_request, produce_request};
    use crate::cluster::signal_pid;

    #[test]
    fn compressed_batches_count_with_their_expanded_size() {
        let cluster = TestCluster::start(1);
        let gateway = Gateway::start(&cluster);
        let plain = batch(&vec![[0; 10_000]; 100]);
        let mut gzip = flate2::write::GzEncoder::new(plain[..61].to_vec(), flate2::Compression::fast());
        gzip.write_all(&plain[61..]).expect("memory");
        let request = produce_request(-1, "t", &changed(gzip.finish().expect("memory"), 22, &[1]));
        let mut clients = Vec::from_iter((0..100).map(|_| gateway.connect()));
        assert!(clients.iter_mut().all(|client| client.produce("t", &batch(&["first"])).is_ok()));
        signal_pid(cluster.nodes[0].pid(), Signal::STOP);
        clients.iter_mut().for_each(|client| client.send(&request.repeat(4)));
        // The time is the condition under test.
        std::thread::sleep(std::time::Duration::from_secs(2));
        signal_pid(cluster.nodes[0].pid(), Signal::CONT);
        assert!(clients.iter_mut().all(|client| (0..4).all(|_| client.produced().is_ok())));
        println!("peak: {} MiB", gateway.peak_mib());
        assert!(gateway.peak_mib() < 256, "{} MiB", gateway.peak_mib());
    }

    #[test]
    fn readers_that_take_nothing_need_little_memory() {
        let cluster = TestCluster::start(1);
        cluster.publish([&[b'x'; 512][..], b"\n"].concat().repeat(100_000));
        let gateway = Gateway::start(&cluster);
        let mut clients: Vec<_> = (0..128).map(|_| gateway.connect()).collect();
        for client in &mut clients {
            // More than the buffers of the sockets hold.
            client.send(&(0..200).map(|_| fetch_request(&[("t", 1)])).collect::<Vec<_>>().concat());
        }
        assert!(clients.iter_mut().all(|client| !client.is_closed()));
        assert_eq!(gateway.connect().read("t", 1, 100_000).len(), 100_000);
        println!("peak: {} MiB", gateway.peak_mib());
        assert!(gateway.peak_mib() < 256, "{} MiB", gateway.peak_mib());
    }
}
