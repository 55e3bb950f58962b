//! Nodes with certificates.

use std::assert_matches;
use std::fs;
use std::io::{ErrorKind, Read, Write};
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use mio::Poll;
use rustix::process::Signal;
use serde_json::Value;
use tempfile::TempDir;
use tercet::base::ids::{ClusterId, GroupId, Incarnation, LogIndex, NodeId, StartId};
use tercet::base::net::{Net, NetStream};
use tercet::base::tls::node_name;
use tercet::entry::Durability;
use tercet::net::{Credentials, MioNet, SharedCredentials};
use tercet::protocol::frame::{ProtocolOffer, split_frame_within};
use tercet::protocol::peer::{PeerFrame, PeerHello, PeerHelloReply, decode_peer_frame};
use tercet::settings::Settings;

use crate::certificates::Authority;
use crate::cluster::{TestCluster, run, run_with, spawn, use_certificate, wait_for};

/// The files of a cluster.
pub struct Files {
    pub authority: Authority,
    dir: TempDir,
}

impl Files {
    pub fn new() -> Self {
        let files = Self { authority: Authority::new(), dir: tempfile::tempdir().expect("a directory") };
        files.write_clients("[billing]\nadmin = true\n[probe]\n");
        files
    }

    pub fn path(&self) -> &Path {
        self.dir.path()
    }

    fn write_clients(&self, text: &str) {
        // At once, because nodes may read it at any time.
        let new = self.path().join("new");
        fs::write(&new, text).expect("a file");
        fs::rename(new, self.path().join("clients.toml")).expect("a file");
    }

    pub fn secure(&self, settings: &mut Settings) {
        settings.security.tls_cert = Some(self.authority.node(self.path(), settings.node_id.0));
        settings.security.clients = Some(self.path().join("clients.toml"));
    }

    pub fn client(&self, name: &str) -> PathBuf {
        self.authority.client(self.path(), name)
    }

    /// A cluster that accepts only TLS. The commands of this test get the certificate of `billing`.
    fn start(&self, nodes: u16) -> TestCluster {
        use_certificate(Some(self.client("billing")));
        TestCluster::start_with(nodes, |settings| self.secure(settings))
    }
}

#[test]
fn each_command_needs_a_certificate() {
    let files = Files::new();
    let mut cluster = files.start(3);
    let added = cluster.add_node_with(|settings| files.secure(settings));
    assert_eq!(cluster.nodes[added].id, 4);
    cluster.publish("a\nb\n");
    cluster.assert_events(b"a\nb\n");
    let servers = cluster.servers();
    use_certificate(None);
    run(&["status", "--servers", &servers])
        .expect_code(3)
        .expect_line("none of 4 nodes accepts this client: ");
    use_certificate(Some(files.path().join("billing.pem")));
    let copy = cluster.path("copy").display().to_string();
    let leader = cluster.nodes[cluster.leader()].id;
    let other = if leader == 1 { "2" } else { "1" };
    let commands: &[&[&str]] = &[
        &["publish", "--topic", "t"],
        &["subscribe", "--topic", "t", "--until-end"],
        &["status"],
        &["top", "--once"],
        &["member", "list"],
        &["member", "promote", "--node", "4"],
        &["producer", "list"],
        &["backup", "--output", &copy],
        &["bench", "--rate", "max", "--duration", "1s", "--warmup", "0s"],
        &["transfer", "--to", other],
        &["member", "remove", "--node", "4"],
    ];
    for command in commands {
        let arguments = [command, &["--servers", &servers][..]].concat();
        use_certificate(None);
        let refused = run(&arguments);
        assert_ne!(refused.code, Some(0), "{command:?}");
        let text = refused.text() + &refused.stderr;
        assert!(text.contains("this node accepts only TLS; use --tls-cert"), "{command:?}: {text}");
        use_certificate(Some(files.path().join("billing.pem")));
        if ["status", "top"].contains(&command[0]) {
            // They wait only briefly for each node.
            wait_for("an answer", || (run(&arguments).code == Some(0)).then_some(()));
        } else {
            run(&arguments).expect_code(0);
        }
    }
}

#[test]
fn subscriber_of_bench_has_the_certificate() {
    let files = Files::new();
    let cluster = files.start(1);
    let load = ["--rate", "100", "--warmup", "0s", "--duration", "300ms", "--end-to-end", "--json"];
    // The exit code is 1 on a machine that is too busy.
    let result = run(&[&["bench", "--servers", &cluster.servers()], &load[..]].concat()).json();
    assert!(result["end_to_end"]["events"].as_u64() > Some(0), "{result}");
}

#[test]
fn refused_certificates_are_explained() {
    let files = Files::new();
    let cluster = files.start(1);
    let server = cluster.server(0);
    let error = |file: Option<PathBuf>| {
        use_certificate(file);
        let ended = run_with(&["publish", "--topic", "t", "--servers", &server], b"a\n");
        assert_matches!(ended.code, Some(1 | 2), "{ended:?}");
        let text = ended.stderr.replace(&server, "node").replace(&files.path().display().to_string(), "dir");
        let text = text.trim_end().strip_suffix("; no line was published").unwrap_or(text.trim_end());
        text.strip_prefix("tercet: ").expect("the name of the program").to_owned()
    };
    let expired =
        files.authority.issue_until(files.path(), "old.pem", &["billing.client.tercet.internal"], 2020);
    let other = Authority::new().client(files.path(), "other");
    assert_eq!(
        error(None),
        "node refuses this client: this node accepts only TLS; use --tls-cert or tls_cert"
    );
    assert_eq!(
        error(Some(expired)),
        "node refuses this certificate: it has expired or is not valid yet; renew it (with `tercet certs --renew`, or at \
         your own CA), or compare the clocks"
    );
    assert_eq!(
        error(Some(other)),
        "node belongs to another CA than dir/other.pem, or sends no intermediate certificate; use a client file of this cluster"
    );
    assert_eq!(
        error(Some(files.client("stranger"))),
        "node refuses this client: 'stranger' is not in the node's clients file"
    );
    assert_eq!(
        error(Some(files.client("probe"))),
        "node refuses this client: 'probe' may not publish; change the clients file of the nodes"
    );
    let missing = error(Some(files.path().join("none.pem")));
    assert_eq!(missing, "cannot use dir/none.pem: No such file or directory (os error 2)");
    use_certificate(Some(files.path().join("probe.pem")));
    run(&["status", "--servers", &server]).expect_code(0);
    run(&["member", "list", "--servers", &server]).expect_code(0);
    let refused = run(&["ids", "--for", "2h", "--servers", &server]).expect_code(1);
    refused.expect_line("'probe' may not administer the cluster");
    // A node's file works too.
    use_certificate(Some(files.path().join("node-1.pem")));
    run(&["producer", "list", "--servers", &server]).expect_code(0);
}

#[test]
fn node_without_certificate_is_named() {
    let cluster = TestCluster::start(1);
    let files = Files::new();
    let server = cluster.server(0);
    use_certificate(Some(files.client("billing")));
    let ended = run(&["member", "list", "--servers", &server]).expect_code(2);
    ended.expect_line(&format!(
        "{server} does not use TLS; connect without a certificate, or set security.tls_cert on the node"
    ));
}

/// What the peer port answers to the hello of node `from`.
fn greet_as_node(server: SocketAddr, file: PathBuf, from: u16) -> String {
    let poll = Poll::new().expect("a poll");
    let mut net = MioNet::new(poll.registry().try_clone().expect("a poll"), 0);
    net.set_credentials(Some(SharedCredentials::new(
        Credentials::read(&file.into()).expect("a certificate"),
    )));
    let mut stream = net.connect(server, Some(&node_name(NodeId(1)))).expect("a socket");
    wait_for("a connection", || stream.poll_connected().expect("a connection").then_some(()));
    let hello = PeerHello {
        offer: ProtocolOffer::OURS,
        cluster_id: ClusterId(1),
        from: NodeId(from),
        to: NodeId(1),
        incarnation: Incarnation(1),
        start: StartId { count: 1, nonce: 1 },
        group: GroupId(0),
        durability: Durability::Disk,
        cluster_version: tercet::base::limits::CLUSTER_VERSION_MAX,
        configuration_index: LogIndex(1),
    };
    let mut bytes = Vec::new();
    hello.encode(&mut bytes);
    stream.write_all(&bytes).expect("an open stream");
    let mut answer = vec![0; 4096];
    let count = wait_for("an answer", || match stream.read(&mut answer) {
        Err(error) if error.kind() == ErrorKind::WouldBlock => None,
        read => Some(read.expect("an open stream")),
    });
    let (frame, _) = split_frame_within(&answer[..count], 4096).expect("a frame").expect("a frame");
    match decode_peer_frame(frame).expect("a message") {
        PeerFrame::HelloReply(PeerHelloReply::Refuse { text, .. }) => text.to_owned(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn peer_port_accepts_only_the_certificate_of_that_node() {
    let files = Files::new();
    let cluster = files.start(1);
    let peer = Settings::from_file(&cluster.nodes[0].config).unwrap().own().peer.to_listen();
    let second = files.authority.node(files.path(), 2);
    assert_eq!(
        greet_as_node(peer, second.clone(), 3),
        "node 3 uses the certificate of node-2.tercet.internal; check its security.tls_cert"
    );
    assert_eq!(
        greet_as_node(peer, files.client("billing"), 2),
        "node 2 uses the certificate of billing.client.tercet.internal; check its security.tls_cert"
    );
    assert!(greet_as_node(peer, second, 2).contains("different clusters"), "the other checks follow");
}

#[test]
fn changed_files_count_within_a_second() {
    let files = Files::new();
    let cluster = files.start(1);
    let server = cluster.server(0);
    let subscriber = spawn(&["subscribe", "--topic", "t", "--servers", &server]);
    let mut publisher = spawn(&["publish", "--topic", "t", "--servers", &server, "--timeout", "2s"]);
    publisher.feed(b"a\n");
    // The status has a connection too.
    let wait_for_clients = |count: u64| {
        wait_for("the clients", || (cluster.status()[0]["counters"]["clients"] == count).then_some(()));
    };
    wait_for_clients(3);

    files.write_clients("[billing]\nadmin = 1");
    let problem = |text: &str| {
        use_certificate(Some(files.path().join("node-1.pem")));
        wait_for(text, || {
            let status = run(&["status", "--servers", &server, "--json"]).json();
            let problems = status["problems"].as_array().unwrap();
            problems.iter().any(|problem| problem["advice"] == text).then_some(())
        });
    };
    let clients = files.path().join("clients.toml").display().to_string();
    problem(&format!(
        "The old content stays in force. Reason: cannot use {clients}: line 2: admin: expected true or false"
    ));
    run(&["producer", "list", "--servers", &server]).expect_code(0);

    // Their connections close, and the node refuses new ones.
    files.write_clients("[probe]\n");
    wait_for_clients(1);
    let is_valid_again = || cluster.nodes[0].stderr().contains("all files of [security] are valid again");
    wait_for("the message", || is_valid_again().then_some(()));
    publisher.feed(b"b\n");
    let refused = publisher.wait_with_open_input().expect_code(3);
    assert!(
        refused.stderr.contains("refuses it: 'billing' is not in the node's clients file"),
        "{refused:?}"
    );
    subscriber.signal(Signal::INT);
    subscriber.wait().expect_code(5);
}

#[test]
fn key_that_everybody_can_read_is_reported_while_the_node_runs() {
    let files = Files::new();
    let set_mode = |mode| {
        fs::set_permissions(files.path().join("node-1.pem"), fs::Permissions::from_mode(mode))
            .expect("a file");
    };
    use_certificate(Some(files.client("billing")));
    let cluster = TestCluster::start_with(1, |settings| {
        files.secure(settings);
        set_mode(0o600);
    });
    let is_reported = || cluster.nodes[0].stderr().contains("everybody on this machine can read the key");
    assert!(!is_reported());
    set_mode(0o644);
    wait_for("a warning", || is_reported().then_some(()));
}

#[test]
fn expired_file_does_not_replace_a_valid_one() {
    let files = Files::new();
    let cluster = files.start(1);
    let server = cluster.server(0);
    let own = files.path().join("node-1.pem");
    let admin = files.path().join("admin.pem");
    fs::copy(&own, &admin).expect("a copy");
    use_certificate(Some(admin));
    let names = ["node-1.tercet.internal", "node.tercet.internal"];
    files.authority.issue_until(files.path(), "node-1.pem", &names, 2020);
    let reason = format!("the certificate in {} has expired", own.display());
    wait_for("the reason", || {
        let status = run(&["status", "--servers", &server, "--json"]).json();
        let problems = status["problems"].as_array().expect("a list");
        let is_reason =
            |problem: &Value| problem["advice"].as_str().is_some_and(|text| text.contains(&reason));
        problems.iter().any(is_reason).then_some(())
    });
}

/// The steps of the playbook.
#[test]
fn removed_ca_closes_its_connections() {
    let files = Files::new();
    let mut cluster = files.start(3);
    let old = &files.authority;
    let new = Authority::new();
    let add_ca = |file: &Path, ca: &str| {
        fs::write(file, fs::read_to_string(file).expect("a file") + ca).expect("a file");
    };
    let staged = tempfile::tempdir().expect("a directory");
    let install = |step: usize, authority: &Authority, other: &str| {
        for node in &cluster.nodes {
            let file = authority.node(staged.path(), node.id);
            add_ca(&file, other);
            // At once, because a node that reads its file without the other CA closes its connections.
            fs::rename(&file, files.path().join(file.file_name().expect("a name"))).expect("a file");
        }
        wait_for("the new files", || {
            let is_read = |log: String| log.matches("new certificate of this node").count() >= step;
            cluster.nodes.iter().all(|node| is_read(node.stderr())).then_some(())
        });
    };
    let dials = |cluster: &TestCluster| -> Vec<u64> {
        let dials = |status: &Value| status["counters"]["conductor_dials"].as_u64();
        wait_for("an answer of each node", || cluster.status().iter().map(dials).collect())
    };
    let mut publisher = spawn(&["publish", "--topic", "t", "--servers", &cluster.servers()]);
    publisher.feed(b"1\n");
    cluster.leader();
    let before = dials(&cluster);
    install(1, old, &new.pem);
    add_ca(&files.client("billing"), &new.pem);
    install(2, &new, &old.pem);
    assert_eq!(dials(&cluster), before, "all nodes accept the old CA");
    new.client(files.path(), "billing");
    install(3, &new, "");
    wait_for("new connections between all nodes", || {
        dials(&cluster).iter().zip(&before).all(|(now, before)| *now >= before + 2).then_some(())
    });
    publisher.feed(b"2\n");
    publisher.wait().expect_code(0);
    cluster.assert_events(b"1\n2\n");
    use_certificate(Some(old.client(files.path(), "billing")));
    run(&["status", "--servers", &cluster.server(0)]).expect_code(3);

    let first = &mut cluster.nodes[0];
    first.kill();
    old.node(files.path(), first.id);
    first.launch();
    wait_for("the reason", || first.stderr().contains("(2, 3: no secure connection)").then_some(()));
}

#[test]
fn running_cluster_gets_certificates_and_loses_them() {
    let files = Files::new();
    use_certificate(None);
    let mut cluster = TestCluster::start(3);
    let change = |cluster: &mut TestCluster, change: &dyn Fn(&mut Settings)| {
        for position in 0..cluster.nodes.len() {
            let node = &mut cluster.nodes[position];
            node.configure(change);
            assert_eq!(node.stop(), Some(0));
            node.start();
            cluster.wait_in_sync();
        }
        cluster.leader();
    };
    let servers = cluster.servers();
    let publish = ["publish", "--topic", "t", "--servers", &servers, "--producer"];
    let mut old = spawn(&[&publish[..], &["old"]].concat());
    old.feed(b"1\n");
    let is_noted = |cluster: &TestCluster, note: &str| {
        let status = run(&["status", "--servers", &cluster.servers(), "--json"]).expect_code(0).json();
        status["problems"].as_array().unwrap().iter().filter(|problem| problem["note"] == note).count()
    };
    change(&mut cluster, &|settings| {
        files.secure(settings);
        settings.security.allow_plaintext = true;
    });
    old.feed(b"2\n");
    wait_for("the publisher without TLS in the status", || {
        let status = run(&["status", "--servers", &servers]).expect_code(0).text();
        status.contains("Last client without TLS: 127.0.0.1:").then_some(())
    });
    assert_eq!(is_noted(&cluster, "accepts connections without TLS"), 3);
    old.wait().expect_code(0);
    let certificate = Some(files.client("billing"));
    use_certificate(certificate.clone());
    let mut new = spawn(&[&publish[..], &["new"]].concat());
    new.feed(b"3\n");
    change(&mut cluster, &|settings| settings.security.allow_plaintext = false);
    assert_eq!(is_noted(&cluster, "accepts connections without TLS"), 0);
    new.feed(b"4\n");
    change(&mut cluster, &|settings| settings.security.allow_plaintext = true);
    new.wait().expect_code(0);
    use_certificate(None);
    change(&mut cluster, &|settings| settings.security = Default::default());
    std::thread::sleep(Duration::from_millis(100));
    cluster.assert_events(b"1\n2\n3\n4\n");
}
