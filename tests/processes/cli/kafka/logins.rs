//! Passwords, permissions and TLS.

use std::fs;
use std::path::Path;

use tercet::kafka::wire::Api;

use super::raw::{Client, batch, produce_request, request, stamped};
use super::{ALL_OPTIONS, Gateway, bodies};
use crate::certificates::Authority;
use crate::cli::permissions;
use crate::cluster::{TestCluster, run, unused_address, use_certificate, wait_for};

const LOGINS: &str = "[billing]\npassword = 'secret'\ntls_cert = 'billing.pem'\n\
                      [shipper]\npassword = 'other'\ntls_cert = 'shipper.pem'\n";

/// Also returns the file of the logins.
pub(super) fn start_cluster(dir: &Path) -> (TestCluster, String) {
    let clients =
        "[billing]\npublish = ['invoices.*']\nread = ['invoices.*']\n[shipper]\npublish = ['logs']\n";
    fs::write(dir.join("logins.toml"), LOGINS).expect("a file");
    (permissions::start(dir, &["billing", "shipper"], clients), dir.join("logins.toml").display().to_string())
}

#[test]
fn nodes_check_the_permissions_of_a_login() {
    let dir = tempfile::tempdir().expect("a directory");
    let (cluster, logins) = start_cluster(dir.path());
    let gateway = Gateway::start_at(&cluster, &unused_address(), &["--allow-publish", "--logins", &logins]);
    cluster.publish("private\n");
    let mut client = gateway.connect();
    let tool = (-1, String::new());
    assert_eq!(client.log_in("billing", "secret"), Ok(()));
    let batches = [
        ("invoices.a", batch(&["1"])),
        ("t", batch(&["x"])),
        ("t", stamped(0, &["x"])),
        ("invoices.a", batch(&["2"])),
    ];
    client.send(&batches.map(|(topic, batch)| produce_request(-1, topic, &batch)).concat());
    assert_eq!([0; 4].map(|_| client.produced()), [Ok(2), Err(29), Err(29), Ok(3)]);
    assert_eq!((client.fetch("t", 1), client.list_offset("t", -1)), (Err(29), Err(29)));
    assert_eq!(
        (client.commit("g", &tool, "t", 1), client.commit("g", &tool, "invoices.a", 3)),
        (Err(29), Ok(()))
    );
    assert_eq!(client.read("invoices.a", 1, 2), [(2, "1".to_owned()), (3, "2".to_owned())]);
    run(&["consumer", "show", "--servers", &cluster.servers(), "billing/kafka/g/invoices.a"]).expect_code(0);

    let mut shipper = gateway.connect();
    assert_eq!(shipper.log_in("shipper", "other"), Ok(()));
    assert_eq!((shipper.produce("logs", &stamped(0, &["3"])), shipper.fetch("logs", 1)), (Ok(4), Err(29)));
    assert_eq!(bodies(&cluster, ""), ["private", "1", "2", "3"]);

    fs::write(dir.path().join("new"), LOGINS.replace("secret", "new")).expect("a file");
    fs::rename(dir.path().join("new"), &logins).expect("a file");
    assert!(client.is_closed());
    assert_eq!(
        ["secret", "new"].map(|password| gateway.connect().log_in("billing", password)),
        [Err(58), Ok(())]
    );
    assert_eq!(shipper.produce("logs", &stamped(1, &["4"])), Ok(5));
}

#[test]
fn changed_permissions_hide_no_events() {
    let dir = tempfile::tempdir().expect("a directory");
    let (cluster, logins) = start_cluster(dir.path());
    let gateway = Gateway::start_at(&cluster, &unused_address(), &["--logins", &logins]);
    let mut client = gateway.connect();
    let file = dir.path().join("clients.toml");
    assert_eq!(client.log_in("billing", "secret"), Ok(()));
    let narrow = fs::read_to_string(&file).expect("a file");
    let wide = narrow.replace("read = [", "read = ['t', ");
    let permit = |text: &str| {
        fs::write(dir.path().join("new"), text).expect("a file");
        fs::rename(dir.path().join("new"), &file).expect("a file");
    };
    for offset in [1, 2] {
        cluster.publish("hidden\n");
        // The gateway counts the log without this event.
        assert_eq!(client.list_offset("invoices.a", -1), Ok(1));
        permit(&wide);
        assert_eq!(wait_for("the permission", || client.list_offset("t", -1).ok()), offset as i64 + 1);
        assert_eq!(client.read("t", offset, 1), [(offset, "hidden".to_owned())]);
        permit(&narrow);
        wait_for("a refusal", || (client.list_offset("t", -1) == Err(29)).then_some(()));
    }
}

#[test]
fn client_without_the_password_gets_nothing() {
    let dir = tempfile::tempdir().expect("a directory");
    let (cluster, logins) = start_cluster(dir.path());
    let gateway = Gateway::start_at(&cluster, &unused_address(), &["--allow-publish", "--logins", &logins]);
    for (name, password) in [("billing", "other"), ("billing", ""), ("nobody", "secret")] {
        let mut client = gateway.connect();
        assert_eq!(client.log_in(name, password), Err(58));
        assert!(client.is_closed());
    }
    // After version 0 of the handshake, the token has no header, and a success is an empty frame.
    for password in ["other", "secret"] {
        let mut client = gateway.connect();
        let token = format!("\0billing\0{password}");
        assert_eq!(client.ask(&request(Api::SaslHandshake, 0, |w| w.string("PLAIN"))), Ok(()));
        client.send(&[&(token.len() as u32).to_be_bytes(), token.as_bytes()].concat());
        assert_eq!(client.is_closed(), password == "other");
    }
    let requests = [
        produce_request(-1, "invoices.a", &batch(&["1"])),
        request(Api::Metadata, 0, |w| w.i32(0)),
        super::raw::fetch_request(&[("invoices.a", 1)]),
        (1_u32 << 20).to_be_bytes().to_vec(),
    ];
    for (bytes, has_handshake) in requests.iter().flat_map(|bytes| [(bytes, false), (bytes, true)]) {
        let mut client = gateway.connect();
        if has_handshake {
            assert_eq!(client.ask(&request(Api::SaslHandshake, 1, |w| w.string("PLAIN"))), Ok(()));
        }
        client.send(bytes);
        assert!(client.is_closed());
    }
    assert_eq!(bodies(&cluster, ""), [""; 0]);
    assert!(!gateway.stderr().contains("secret"), "{}", gateway.stderr());
}

#[test]
fn kcat_logs_in_with_tls() {
    let dir = tempfile::tempdir().expect("a directory");
    let authority = Authority::new();
    let (cluster, logins) = start_cluster(dir.path());
    let cert = authority.issue(dir.path(), "listen.pem", &["127.0.0.1"]);
    let ca = dir.path().join("listen-ca.pem");
    fs::write(&ca, &authority.pem).expect("a file");
    let addresses = [unused_address(), unused_address()];
    let cert = cert.display().to_string();
    let options =
        ["--allow-publish", "--logins", &logins, "--listen-cert", &cert, "--gateways", &addresses.join(",")];
    let first = Gateway::start_at(&cluster, &addresses[0], &options);
    first.wait_log("is down");
    let second = Gateway::start_at(&cluster, &addresses[1], &options);
    first.wait_log(&format!("gateway {} is up", second.address));
    let login = format!(
        "-X security.protocol=SASL_SSL -X ssl.ca.location={} -X sasl.mechanism=PLAIN -X sasl.username=billing -X sasl.password=secret",
        ca.display()
    );
    let lines: String = (0..5000).map(|number| format!("{number:0200}\n")).collect();
    first.kcat(&format!("-P -t invoices.a {login}"), &lines);
    assert!(second.kcat(&format!("-G g -o beginning -e {login} invoices.a"), "") == lines);
    let refused = first.try_kcat(&format!("-P -t other {login}"), "x\n").expect_code(1);
    assert!(refused.stderr.contains("Topic authorization failed"), "{}", refused.stderr);

    let mut plain = first.connect();
    plain.send(&request(Api::SaslHandshake, 1, |w| w.string("PLAIN")));
    assert!(plain.is_closed(), "it must not get as far as the password");
    wait_for("the reason", || first.stderr().contains("uses no TLS").then_some(()));
}

#[test]
fn certificate_is_replaced_without_a_restart() {
    let dir = tempfile::tempdir().expect("a directory");
    let cluster = TestCluster::start(1);
    let issue = |ca: &str| {
        let authority = Authority::new();
        let ca = dir.path().join(ca);
        fs::write(&ca, &authority.pem).expect("a file");
        let list = format!("-L -m 2 -X security.protocol=SSL -X ssl.ca.location={}", ca.display());
        (authority.issue(dir.path(), "listen.pem", &["127.0.0.1"]), list)
    };
    let (cert, old) = issue("old.pem");
    let gateway =
        Gateway::start_at(&cluster, &unused_address(), &["--listen-cert", &cert.display().to_string()]);
    let accepts = |list: &str| (gateway.try_kcat(list, "").code == Some(0)).then_some(());
    fs::write(&cert, "half a file").expect("a file");
    gateway.wait_log("the earlier certificate stays in use");
    wait_for("the old certificate", || accepts(&old));
    let (_, new) = issue("new.pem");
    wait_for("the new certificate", || accepts(&new));
}

fn log_in(gateway: &Gateway, name: &str, password: &str) -> Client {
    let mut client = gateway.connect();
    assert_eq!(client.log_in(name, password), Ok(()));
    client
}

#[test]
fn gateway_acts_for_a_limited_login() {
    let dir = tempfile::tempdir().expect("a directory");
    let (cluster, logins) = start_cluster(dir.path());
    let mut gateway =
        Gateway::start_at(&cluster, &unused_address(), &[&ALL_OPTIONS[..], &["--logins", &logins]].concat());
    let mut billing = log_in(&gateway, "billing", "secret");
    let mut shipper = log_in(&gateway, "shipper", "other");
    assert_eq!(
        ["invoices.a", "logs"].map(|topic| billing.create(topic, "compact", false)),
        [Ok(()), Err(29)]
    );
    assert_eq!(billing.create("logs", "delete", true), Err(29));
    assert!(shipper.produce("logs", &stamped(0, &["old"])).is_ok());
    let keep = ["retention.ms", "-1"];
    assert_eq!([billing.alter("logs", 0, keep), shipper.alter("logs", 0, keep)], [Err(29), Ok(())]);
    let rules = run(&["topic", "keep", "--servers", &cluster.servers()]).expect_code(0).text();
    assert!(rules.contains("invoices.a") && rules.contains("logs"), "{rules}");

    gateway.restart();
    assert_eq!(log_in(&gateway, "shipper", "other").produce("logs", &stamped(0, &["new"])), Err(45));
    let mut billing = log_in(&gateway, "billing", "secret");
    assert_eq!(billing.list_topics(), ["invoices.a"]);
    assert_eq!(
        ["invoices.a", "invoices.b", "logs"].map(|topic| billing.look_up(topic)),
        [Ok(()), Err(3), Err(29)]
    );
    assert!(billing.produce("invoices.a", &batch(&["deleted"])).is_ok());
    assert_eq!(billing.delete("invoices.a"), Err(29));
    assert_eq!(Gateway::start_with_all_options(&cluster).connect().delete("invoices.a"), Ok(()));
    assert_eq!(billing.produce("invoices.a", &batch(&["early"])), Err(3));
    assert_eq!(billing.create("invoices.a", "delete", false), Ok(()));
    assert!(billing.produce("invoices.a", &batch(&["new"])).is_ok());
    assert_eq!(billing.read("invoices.a", 1, 1)[0].1, "new");
}

#[test]
fn missing_permissions_get_final_answers() {
    let dir = tempfile::tempdir().expect("a directory");
    let (cluster, logins) = start_cluster(dir.path());
    use_certificate(None);
    let options = ["--allow-publish", "--logins", &logins, "--strict-topics=false"];
    let strict = Gateway::start_at(&cluster, &unused_address(), &options[..3]);
    let topic = "invoices.counts-changelog";
    assert_eq!(log_in(&strict, "billing", "secret").look_up(topic), Err(29), "it could have partitions");
    strict.wait_log("'billing' may not read the table 'kafka/topics'");

    let mut gateway = Gateway::start_at(&cluster, &unused_address(), &options);
    let mut billing = log_in(&gateway, "billing", "secret");
    assert_eq!((billing.look_up(topic), billing.create(topic, "compact", false)), (Err(3), Err(29)));
    assert_eq!(billing.produce(topic, &batch(&["state"])), Ok(1));
    assert_eq!(billing.look_up(topic), Ok(()));
    assert_eq!(billing.list_topics(), [topic]);
    gateway.wait_log("may not read the table 'kafka/deleted-topics'");
    for _ in 0..2 {
        assert_eq!(log_in(&gateway, "shipper", "other").produce("logs", &stamped(0, &["once"])), Ok(2));
        gateway.restart();
    }
}

/// Three nodes with retention. `billing` may do more than the certificate `gateway`, and `shipper` may read nothing.
fn start_with_weak_certificates(dir: &Path) -> (TestCluster, String) {
    let clients = "[admin]\nadmin = true\n[gateway]\nread = ['other']\n[shipper]\npublish = ['logs']\n\
                   [billing]\npublish = ['invoices.*']\nread = ['invoices.*', 'kafka/*']\n";
    fs::write(dir.join("clients.toml"), clients).expect("a file");
    fs::write(dir.join("logins.toml"), LOGINS).expect("a file");
    let authority = Authority::new();
    let [admin, ..] = ["admin", "gateway", "shipper", "billing"].map(|name| authority.client(dir, name));
    use_certificate(Some(admin));
    let cluster = TestCluster::start_with(3, |settings| {
        settings.log.retention_bytes = Some(64 << 20);
        settings.security.tls_cert = Some(authority.node(dir, settings.node_id.0));
        settings.security.clients = Some(dir.join("clients.toml"));
    });
    (cluster, dir.join("logins.toml").display().to_string())
}

#[test]
fn publishing_login_works_while_a_node_is_down() {
    let dir = tempfile::tempdir().expect("a directory");
    let (mut cluster, logins) = start_with_weak_certificates(dir.path());
    let options = [&ALL_OPTIONS[..], &["--logins", &logins]].concat();
    let gateway = Gateway::start_at(&cluster, &unused_address(), &options);
    let mut shipper = log_in(&gateway, "shipper", "other");
    assert_eq!(shipper.create("logs", "delete", false), Ok(()));
    cluster.nodes[0].kill();
    wait_for("metadata", || shipper.look_up("logs").ok());
    assert_eq!(shipper.list_topics(), ["logs"]);
    assert!(shipper.produce("logs", &stamped(0, &["1"])).is_ok());
    assert_eq!(shipper.fetch("logs", 1), Err(29));
}

#[test]
fn weak_certificate_of_the_gateway_ends_no_check() {
    let dir = tempfile::tempdir().expect("a directory");
    let (cluster, logins) = start_with_weak_certificates(dir.path());
    let of_admin = Gateway::start_with_all_options(&cluster);
    use_certificate(Some(dir.path().join("gateway.pem")));
    let options = ["--allow-publish", "--strict-topics", "--logins", &logins];
    let gateway = Gateway::start_at(&cluster, &unused_address(), &options);
    let mut billing = log_in(&gateway, "billing", "secret");
    for topic in ["invoices.a", "invoices.sums-changelog"] {
        assert!(billing.produce(topic, &batch(&["1"])).is_ok());
    }
    assert_eq!(billing.create_divided("invoices.b", 2), Err(44));
    gateway.wait_log("the permission to publish to 'kafka/gaps'");
    assert_eq!(of_admin.connect().delete("invoices.a"), Ok(()));
    assert_eq!(billing.produce("invoices.a", &batch(&["late"])), Err(3));

    let mut shipper = log_in(&gateway, "shipper", "other");
    assert_eq!(shipper.create("logs", "delete", false), Err(29));
    gateway.wait_log("cannot create the topic 'logs'");
}

#[test]
fn narrower_file_of_the_leader_hides_no_records() {
    let dir = tempfile::tempdir().expect("a directory");
    let (mut cluster, logins) = start_with_weak_certificates(dir.path());
    let replace = |from: &Path, to: &Path, old, new| {
        fs::write(to, fs::read_to_string(from).expect("a file").replace(old, new)).expect("a file");
    };
    replace(&dir.path().join("clients.toml"), &dir.path().join("narrow.toml"), "'invoices.*', ", "");
    let leader = &mut cluster.nodes[2];
    leader.kill();
    replace(&leader.config, &leader.config, "clients.toml", "narrow.toml");
    leader.start();
    let transfer = ["transfer", "--to", "3", "--servers", &cluster.servers()];
    wait_for("node 3 leads", || run(&transfer).code.filter(|code| *code == 0));
    let gateway = Gateway::start_at(&cluster, &unused_address(), &["--allow-publish", "--logins", &logins]);
    let mut billing = log_in(&gateway, "billing", "secret");
    assert!(billing.produce("invoices.a", &batch(&["1"])).is_ok());
    assert_eq!(billing.list_offset("invoices.a", -1), Err(29));
    assert_eq!(billing.fetch("invoices.a", 1), Err(29));
}

mod deep {
    use super::{
        Authority, Gateway, LOGINS, TestCluster, fs, log_in, unused_address, use_certificate, wait_for,
    };
    use crate::cli::archive::{keep_briefly, tercet};

    #[test]
    fn refused_search_of_a_gap_proves_nothing() {
        let dir = tempfile::tempdir().expect("a directory");
        let permit = |node: u16, topic: &str| {
            let new = dir.path().join("new");
            let file = dir.path().join(format!("clients-{node}.toml"));
            fs::write(&new, format!("[admin]\nadmin = true\n[billing]\nread = ['{topic}']\n"))
                .expect("a file");
            fs::rename(&new, &file).expect("a file");
            file
        };
        let authority = Authority::new();
        let [admin, ..] = ["admin", "shipper", "billing"].map(|name| authority.client(dir.path(), name));
        use_certificate(Some(admin));
        let cluster = TestCluster::start_with(3, |settings| {
            keep_briefly(settings);
            settings.security.tls_cert = Some(authority.node(dir.path(), settings.node_id.0));
            settings.security.clients = Some(permit(settings.node_id.0, "t"));
        });
        wait_for("node 3 leads", || tercet(&cluster, "transfer --to 3").code.filter(|code| *code == 0));
        cluster.publish("unread\n");
        cluster.wait_deleted(1);

        let logins = dir.path().join("logins.toml").display().to_string();
        fs::write(&logins, LOGINS).expect("a file");
        let gateway = Gateway::start_at(&cluster, &unused_address(), &["--logins", &logins]);
        let mut client = log_in(&gateway, "billing", "secret");
        wait_for("a commit", || client.commit("g", &(-1, String::new()), "t", 1).ok());
        wait_for("the new start", || client.list_offset("t", -2).ok().filter(|start| *start == 2));
        // The leader still counts the topic, but a search begins at node 1.
        for (readable, expected) in [("t", Ok(1)), ("other", Err(30)), ("t", Ok(1))] {
            permit(1, readable);
            wait_for("the answer for these permissions", || {
                let committed = client.committed("g", "t");
                assert_ne!(committed, Ok(2), "the group would not notice its lost record");
                (committed == expected).then_some(())
            });
        }
    }
}
