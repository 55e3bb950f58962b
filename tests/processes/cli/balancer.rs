//! Clients that reach the nodes only through a TCP proxy.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tercet::config::Settings;
use tercet::{Cluster, Event};

use crate::cluster::{LIMIT, TestCluster, run, unused_address};

/// Gives its connections to the nodes in turn.
struct Balancer {
    address: String,
    connection_count: Arc<AtomicUsize>,
}

impl Balancer {
    /// Each direction takes `delay`.
    fn start(cluster: &TestCluster, delay: Duration) -> Self {
        let nodes: Vec<SocketAddr> = cluster.nodes.iter().map(|node| node.client).collect();
        let address = unused_address();
        let listener = TcpListener::bind(&address).expect("a free port");
        let connection_count = Arc::<AtomicUsize>::default();
        let count = Arc::clone(&connection_count);
        std::thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let turn = count.fetch_add(1, Ordering::Relaxed);
                if let Ok(node) = TcpStream::connect(nodes[turn % nodes.len()]) {
                    forward(&client, &node, delay);
                    forward(&node, &client, delay);
                }
            }
        });
        Self { address, connection_count }
    }
}

fn forward(from: &TcpStream, to: &TcpStream, delay: Duration) {
    let [mut from, mut to] = [from, to].map(|stream| stream.try_clone().expect("a descriptor"));
    std::thread::spawn(move || {
        let mut bytes = vec![0; 64 << 10];
        while let Ok(count @ 1..) = from.read(&mut bytes) {
            std::thread::sleep(delay);
            if to.write_all(&bytes[..count]).is_err() {
                break;
            }
        }
        let _ = to.shutdown(Shutdown::Both);
    });
}

/// The nodes report addresses at which nobody listens.
fn hide_addresses(cluster: &mut TestCluster) {
    let hidden = Vec::from_iter(cluster.nodes.iter().map(|_| unused_address()));
    for node in &mut cluster.nodes {
        let mut settings = Settings::from_file(&node.config).expect("valid settings");
        settings.listen.client = Some(node.client);
        for (listed, address) in settings.nodes.iter_mut().zip(&hidden) {
            listed.client = address.parse().expect("an address");
        }
        std::fs::write(&node.config, settings.render()).expect("a writable file");
    }
    cluster.kill_and_restart();
}

#[test]
fn publisher_behind_a_balancer_follows_ten_leaders() {
    let mut cluster = TestCluster::start(3);
    hide_addresses(&mut cluster);
    let Balancer { address, .. } = Balancer::start(&cluster, Duration::ZERO);
    let mut publisher = Cluster::new(&address).unwrap().with_timeout(LIMIT).publisher("shop").unwrap();
    let mut expected = String::new();
    for round in 0..10 {
        let leader = cluster.leader();
        if round % 2 == 0 {
            cluster.nodes[leader].kill();
        } else {
            let next = cluster.nodes[(leader + 1) % 3].id.to_string();
            run(&["transfer", "--servers", &address, "--to", &next]).expect_code(0);
        }
        publisher.publish(Event::new("t", &round.to_string())).unwrap();
        expected += &format!("{round}\n");
        if round % 2 == 0 {
            cluster.nodes[leader].start();
        }
        cluster.wait_in_sync();
    }
    let consumer = run(&["subscribe", "--servers", &address, "--consumer", "mailer", "--until-end"]);
    assert_eq!(consumer.expect_code(0).text(), expected);
}

#[test]
fn distant_node_keeps_its_connection() {
    const EVENTS: usize = 6;
    let cluster = TestCluster::start(1);
    let balancer = Balancer::start(&cluster, Duration::from_millis(135));
    let mut publisher = Cluster::new(&balancer.address).unwrap().publisher("shop").unwrap();
    for _ in 0..EVENTS {
        publisher.publish(Event::new("t", "order")).unwrap();
    }
    // A pause of the machine can cost a connection.
    assert!(balancer.connection_count.load(Ordering::Relaxed) < EVENTS);
}
