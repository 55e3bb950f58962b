//! Consumers with real nodes: programs that crash, that replace each other, or that may not publish.

use std::assert_matches;
use std::io::Write;
use std::net::TcpStream;
use std::panic::AssertUnwindSafe;
use std::process::{Command, Stdio};

use tercet::base::ids::{ClusterId, GroupId};
use tercet::protocol::client::{ClientHello, ClientMessage, Opening, Purpose};
use tercet::protocol::frame::ProtocolOffer;
use tercet::{Cluster, Consumer, Error, Event, StartAt};

use crate::certificates::Authority;
use crate::cluster::{LIMIT, TestCluster, run, use_certificate, wait_for};

/// Most programs that a test starts one after the other.
const PROGRAMS_MAX: usize = 20;
/// The addresses for [`program_that_aborts`].
const SERVERS: &str = "TERCET_TEST_SERVERS";

pub fn client(cluster: &TestCluster) -> Cluster {
    Cluster::new(&cluster.servers()).expect("addresses").with_timeout(LIMIT)
}

pub fn publish(client: &Cluster, producer: &str, topic: &str, bodies: &[&str]) {
    let mut publisher = client.publisher(producer).expect("a leader");
    for body in bodies {
        publisher.send(Event::new(topic, body)).expect("a leader");
    }
    publisher.close().expect("a leader");
}

/// The bodies in a topic, or in all that begin with a prefix.
pub fn read(client: &Cluster, filter: &str) -> Vec<String> {
    let end = client.last_offset().expect("a leader").unwrap_or(0);
    let mut subscriber = client.subscribe(StartAt::Earliest, filter).expect("a node");
    let mut found = Vec::new();
    while subscriber.position().offset <= end {
        if let Some(event) = subscriber.next(std::time::Duration::from_millis(20)).expect("a node") {
            found.push(String::from_utf8_lossy(event.body).into_owned());
        }
    }
    found
}

pub fn open(client: &Cluster) -> Consumer {
    client.consumer("worker", StartAt::Earliest, "jobs").expect("a leader")
}

/// Opens the name without asking for work, as a Kafka gateway does. It stores no position.
fn replace(cluster: &TestCluster) {
    let offer = ProtocolOffer::OURS;
    let purpose = Purpose::Publisher;
    let mut frames = Vec::new();
    ClientMessage::Hello(ClientHello { offer, purpose, cluster_id: ClusterId(0), name: "other" })
        .encode(GroupId(0), &mut frames);
    ClientMessage::OpenConsumer {
        request_id: 1,
        name: "worker",
        opening: Opening::Continue { filter: "jobs", table: "" },
    }
    .encode(GroupId(0), &mut frames);
    let epoch = || client(cluster).consumer_status("worker").expect("a leader").epoch;
    let before = epoch();
    let mut stream = TcpStream::connect(cluster.server(0)).expect("a node");
    stream.write_all(&frames).expect("a node");
    wait_for("a new epoch", || (epoch() > before).then_some(()));
}

#[test]
fn replaced_programs_give_up_no_event() {
    let cluster = TestCluster::start(1);
    let client = client(&cluster);
    publish(&client, "p", "jobs", &["1", "2"]);
    for _ in 0..PROGRAMS_MAX {
        let mut is_first = true;
        // The program can get the second event before it learns that it was replaced.
        let ended = open(&client).run(|job, _| {
            if std::mem::take(&mut is_first) {
                assert_eq!(job.body, b"1");
                replace(&cluster);
            }
            Ok(())
        });
        assert_matches!(ended, Err(Error::ConsumerFenced { .. }));
    }
    assert_eq!(read(&client, "worker.dead-letter"), [""; 0]);
}

/// Does nothing as a test. [`event_that_aborts_its_process_is_given_up`] starts it as a program.
#[test]
fn program_that_aborts() {
    let Ok(servers) = std::env::var(SERVERS) else { return };
    let client = Cluster::new(&servers).expect("addresses").with_timeout(LIMIT);
    let mut consumer = open(&client);
    let waker = consumer.waker();
    let ended = consumer.run(|job, _| match job.body {
        b"bad" => std::process::abort(),
        _ => Ok(waker.wake()?),
    });
    ended.expect("a leader");
}

#[test]
fn event_that_aborts_its_process_is_given_up() {
    let cluster = TestCluster::start(3);
    let client = client(&cluster);
    publish(&client, "p", "jobs", &["bad", "good"]);
    let program = std::env::current_exe().expect("this program");
    let has_aborted = |_: &usize| {
        let mut command = Command::new(&program);
        command.args(["--exact", "consumers::program_that_aborts"]).env(SERVERS, cluster.servers());
        !command.stdout(Stdio::null()).stderr(Stdio::null()).status().expect("it starts").success()
    };
    let aborted = (0..PROGRAMS_MAX).take_while(has_aborted).count();
    assert!((5..PROGRAMS_MAX).contains(&aborted), "{aborted} programs have aborted");
    assert_eq!(read(&client, "worker.dead-letter"), ["bad"]);
}

#[test]
fn outage_costs_one_event() {
    let cluster = TestCluster::start(1);
    let client = client(&cluster);
    publish(&client, "p", "jobs", &["bad", "good"]);
    // The first event becomes a dead letter without the pauses between failed attempts. The second one then fails so often that it
    // would be given up, too.
    let mut failed = 0;
    let run = |failed: &mut u32| {
        let mut consumer = open(&client);
        let waker = consumer.waker();
        let ended = consumer.run(|job, _| {
            assert_eq!(job.body, b"good", "a crash");
            *failed += 1;
            if *failed == 5 {
                waker.wake()?;
            }
            Err("the database is down".into())
        });
        ended.expect("a leader");
    };
    let has_crashed = |_: &usize| std::panic::catch_unwind(AssertUnwindSafe(|| run(&mut failed))).is_err();
    assert!((5..PROGRAMS_MAX).contains(&(0..PROGRAMS_MAX).take_while(has_crashed).count()));
    assert_eq!((failed, read(&client, "worker.dead-letter")), (5, vec!["bad".to_owned()]));
}

/// One node with certificates. `billing` may do what `table` says.
pub fn start_with_clients(dir: &std::path::Path, table: &str) -> TestCluster {
    let authority = Authority::new();
    for name in ["admin", "billing"] {
        authority.client(dir, name);
    }
    allow(dir, table);
    use_certificate(Some(dir.join("admin.pem")));
    TestCluster::start_with(1, |settings| {
        settings.security.tls_cert = Some(authority.node(dir, settings.node_id.0));
        settings.security.clients = Some(dir.join("clients.toml"));
    })
}

fn allow(dir: &std::path::Path, table: &str) {
    let clients = format!("[admin]\nadmin = true\n[billing]\nread = ['jobs', 'prices.*']\n{table}\n");
    std::fs::write(dir.join("clients.toml"), clients).expect("a file");
}

#[test]
fn refused_outputs_are_no_failure() {
    let dir = tempfile::tempdir().expect("a directory");
    let cluster = start_with_clients(dir.path(), "");
    let with = |name: &str| client(&cluster).with_tls_cert(dir.path().join(name)).expect("a certificate");
    let admin = with("admin.pem");
    let billing = with("billing.pem");
    publish(&admin, "p", "jobs", &["1", "2"]);
    let run = || {
        let mut consumer = billing.consumer("billing/worker", StartAt::Earliest, "jobs").expect("its name");
        let waker = consumer.waker();
        consumer.run(|job, outputs| {
            outputs.send(Event::new("results", job.body))?;
            if job.body == b"2" { Ok(waker.wake()?) } else { Ok(()) }
        })
    };
    for _ in 0..7 {
        assert_matches!(run(), Err(Error::Refused { .. }));
        assert_eq!(admin.consumers().expect("a leader")[0].attempts, 0);
    }
    allow(dir.path(), "publish = ['results']");
    let ended = (0..PROGRAMS_MAX).map(|_| {
        std::thread::sleep(std::time::Duration::from_millis(200));
        run()
    });
    assert_eq!(ended.into_iter().find(Result::is_ok), Some(Ok(())), "the nodes have read the file");
    assert_eq!(read(&admin, "*"), ["1", "2", "1", "2"]);
}

#[test]
fn refused_outputs_count_in_no_partition() {
    let dir = tempfile::tempdir().expect("a directory");
    let cluster = start_with_clients(dir.path(), "");
    let with = |name: &str| client(&cluster).with_tls_cert(dir.path().join(name)).expect("a certificate");
    let admin = with("admin.pem");
    let billing = with("billing.pem");
    publish(&admin, "p", "jobs", &["1", "2", "3", "4"]);
    for _ in 0..3 {
        let mut consumer = billing.shared_consumer("billing", StartAt::Earliest, "jobs").expect("its name");
        let ended = consumer.run(|job, outputs| Ok(outputs.send(Event::new("results", job.body))?));
        assert_matches!(ended, Err(Error::Refused { .. }));
        assert_eq!(admin.consumer_status("billing").expect("a leader").attempts, 0);
    }
}

#[test]
fn permission_for_a_name_covers_its_partitions() {
    let dir = tempfile::tempdir().expect("a directory");
    let cluster = start_with_clients(dir.path(), "producers = ['mailer']");
    let with = |name: &str| client(&cluster).with_tls_cert(dir.path().join(name)).expect("a certificate");
    let admin = with("admin.pem");
    let billing = with("billing.pem");
    publish(&admin, "p", "jobs", &["1"]);
    for name in ["billing", "mailer"] {
        let mut consumer = billing.shared_consumer(name, StartAt::Earliest, "jobs").expect("its name");
        consumer.begin(LIMIT).expect("a leader").expect("a job");
        consumer.fail(tercet::Reject::new("bad")).and_then(|()| consumer.flush()).expect("its dead letter");
        assert_eq!(read(&admin, &format!("{name}.dead-letter")), ["1"]);
        assert_eq!(billing.consumer_workers(name).expect("its name").len(), 1);
    }
    assert_matches!(billing.shared_consumer("other", StartAt::Earliest, "jobs"), Err(Error::Refused { .. }));
    assert_matches!(billing.consumer_workers("other"), Err(Error::Refused { .. }));
}

#[test]
fn consumer_receives_events_of_a_former_publisher_with_its_name() {
    let dir = tempfile::tempdir().expect("a directory");
    let cluster = start_with_clients(dir.path(), "publish = ['prices.*']");
    let with = |name: &str| client(&cluster).with_tls_cert(dir.path().join(name)).expect("a certificate");
    let admin = with("admin.pem");
    // An administrator receives whole entries, others only the events that they may read.
    for (certificate, name) in [("admin.pem", "admin/worker"), ("billing.pem", "billing/worker")] {
        let before = admin.last_offset().expect("a leader").unwrap_or(0);
        publish(&admin, name, "prices.new", &["1", "2", "3"]);
        publish(&admin, "other", "prices.new", &["4"]);
        run(&["producer", "delete", name, "--servers", &cluster.servers()]).expect_code(0);
        for _ in 0..2 {
            let start = StartAt::Offset(before + 1);
            let mut consumer = with(certificate).consumer(name, start, "prices.*").expect("its name");
            let waker = consumer.waker();
            let mut found = Vec::new();
            let ended = consumer.run(|job, outputs| {
                found.push(String::from_utf8_lossy(job.body).into_owned());
                for output in ["a", "b"] {
                    outputs.send(Event::new("prices.new", output))?;
                }
                if job.body == b"4" { Ok(waker.wake()?) } else { Ok(()) }
            });
            assert_eq!((ended, &found[..]), (Ok(()), &["1", "2", "3", "4"].map(str::to_owned)[..]), "{name}");
            // Its outputs are still no events for it.
            let end = admin.last_offset().expect("a leader").unwrap_or(0);
            let own =
                consumer.next(std::time::Duration::from_millis(300)).expect("a node").map(|job| job.offset);
            assert_eq!((own, end), (None, end));
            drop(consumer);
            admin.delete_consumer(name).expect("a leader");
        }
    }
}
