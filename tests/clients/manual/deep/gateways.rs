//! The commands of the pages about HTTP and Kafka clients.

use std::fs;

use super::terminal::{Job, Terminal};
use crate::cluster::{TestCluster, http_get, unused_address, wait_for};
use crate::files::find_block;
use crate::ledger::LedgerNode;
use crate::needs::require;

const KAFKA: &str = "docs/KAFKA.md";

#[test]
fn http() {
    require(&["curl"]);
    let cluster = TestCluster::start(1);
    let ledger = LedgerNode::start();
    let mut terminal = Terminal::open("docs/HTTP.md", &cluster);
    let address = terminal.replace_address("localhost:8080");
    terminal.replace("tercet web", format!("tercet web --listen {address}"));
    terminal.shell(&format!("TERCET_SERVERS={}", ledger.servers));
    let _web = terminal.start("tercet web").wait_for_port(&address);

    terminal.run("-d hello");
    terminal.run("topic=greetings").expect_part(r#""body":"hello""#);
    terminal.run("Idempotency-Key").expect_part(r#""acknowledged":1,"#);
    terminal.shell("echo 'alice bob 20' | tercet publish --topic transfers");
    // The page's row has the offset 17.
    terminal.shell("seq 4 16 | tercet publish --topic orders.new");
    terminal.run("PUT -d 1.0842").expect_part(r#"{"offset":17}"#);
    terminal.run("curl -i").expect_part(r#"ETag: "17""#).expect_part("1.0842");
    terminal.run("If-Match").expect_part(r#"{"offset":18}"#);
    let watch = terminal.start("prefix=EUR").wait_for_part("caught_up");
    terminal.run("-X DELETE");
    watch.wait_for_part("delete").expect_part("1.0843");
    terminal.run("/query").expect_text("-20");

    terminal.run("earthquakes").expect_part(r#""acknowledged":1707,"#);
    for read in ["from=-10m", "last=20"] {
        assert_eq!(terminal.run(read).text().lines().count(), 13);
    }
    let follower = terminal.start("from=latest");
    wait_for("a new event", || {
        terminal.shell("echo later | tercet publish --topic orders.new");
        follower.text().contains("later").then_some(())
    });
    terminal.run("/v1/transactions").expect_part(r#""is_duplicate":false"#);

    terminal.run("expire=5s").expect_part("offset");
    terminal.replace("after=30s", "after=30m");
    terminal.run("after=30s");
    terminal.run("/v1/timers").expect_part("o17");
    terminal.run("-X DELETE");
    assert!(!terminal.shell("tercet timer list").text().contains("o17"));
    terminal.run("/call").expect_text("-40");
    terminal.assert_all_used_except(&[]);
}

/// Starts a gateway of the page at a free address, which `kcat` then uses.
fn start_gateway(terminal: &mut Terminal, option: &str) -> Job {
    let address = unused_address();
    terminal.replace("tercet kafka --allow", format!("tercet kafka --listen {address} --allow"));
    terminal.replace("-b 127.0.0.1 ", format!("-u -b {address} "));
    terminal.start(option).wait_for_port(&address)
}

#[test]
fn kafka() {
    require(&["kcat"]);
    let cluster = TestCluster::start(1);
    let mut terminal = Terminal::open(KAFKA, &cluster);
    let _plain = start_gateway(&mut terminal, "--allow-publish");
    terminal.run("echo hello");
    terminal.start("tercet subscribe").wait_for_part("hello\n");
    let member = terminal.start("-G mailer").wait_for_part("hello\n");
    wait_for("a commit", || terminal.shell("tercet consumer list").text().contains("mailer").then_some(()));
    terminal.run("consumer list").expect_part("kafka/mailer/greetings");
    terminal.run("consumer reset");
    wait_for("the record again", || (member.text().matches("hello\n").count() > 1).then_some(()));

    let _keeping = start_gateway(&mut terminal, "--allow-keep");
    let _deleting = start_gateway(&mut terminal, "--allow-delete");
    terminal.run("echo paid");
    assert_eq!(cluster.read(0, "orders"), b"paid\n");

    let addresses = ["127.0.0.1:9092", "127.0.0.1:9093"].map(|address| terminal.replace_address(address));
    let _pair = addresses.each_ref().map(|address| terminal.start("--gateways").wait_for_port(address));
    let list = format!("kcat -L -b {}", addresses[0]);
    wait_for("both gateways", || terminal.shell(&list).text().contains("2 brokers").then_some(()));
    terminal.assert_all_used_except(&["kafka.example.com"]);
}

#[test]
fn kafka_logins() {
    const CERTIFICATES: &str = "docs/playbooks/certificates.md";
    require(&["kcat", "openssl"]);
    let mut cluster = TestCluster::start(1);
    let mut operator = Terminal::open(CERTIFICATES, &cluster);
    let config = cluster.nodes[0].config().to_owned();
    operator.shell("echo 20 | tercet publish --topic payments");
    operator.shell(&format!("tercet certs --config {config} --output certs"));
    operator.shell("for name in admin billing; do tercet certs --output certs --client $name; done");
    let allow = |operator: &Terminal, billing: &str| {
        operator.write("clients.new", &format!("[admin]\nadmin = true\n{billing}"));
        operator.shell("mv clients.new clients.toml");
    };
    allow(&operator, &find_block(CERTIFICATES, "toml", "# admin"));
    let mut settings = tercet::Settings::from_file(&config).expect("valid settings");
    settings.security.tls_cert = Some(operator.path("certs/node-1.pem"));
    settings.security.clients = Some(operator.path("clients.toml"));
    fs::write(&config, settings.render()).expect("a writable directory");
    cluster.nodes[0].stop();
    cluster.nodes[0].start();

    let mut terminal = Terminal::open(KAFKA, &cluster);
    terminal.shell(&format!("cp {}/{{admin,billing}}.pem .", operator.path("certs").display()));
    terminal.write("logins.toml", &find_block(KAFKA, "toml", "password"));
    let address = terminal.replace_address("0.0.0.0:9092");
    let (host, _) = address.split_once(':').expect("a port");
    terminal.replace("kafka.example.com", host);
    terminal.replace("DNS:", "IP:");
    terminal.replace("kafka.example.com:9092", &address);
    terminal.replace("-b kafka.example.com", format!("-b {address}"));
    terminal.run("openssl req");
    let _gateway = terminal.start("--logins").wait_for_port(&address);
    terminal.run("SASL_SSL").expect_part("payments");

    // The playbook then replaces the certificate of `billing`, as after a theft.
    let renewed = operator.run("--client billing --renew").text();
    let fingerprint =
        renewed.split_whitespace().rfind(|word| word.starts_with("sha256:")).expect("a fingerprint");
    allow(&operator, &find_block(CERTIFICATES, "toml", "sha256:").replace("sha256:9f2c…", fingerprint));
    let read = "tercet subscribe --topic payments --until-end --tls-cert";
    let with_old_file = format!("{read} billing.pem || true");
    wait_for("a refusal", || {
        terminal.shell(&with_old_file).text().contains("not contain this certificate").then_some(())
    });
    operator.shell(&format!("{read} certs/billing.pem")).expect_text("20\n");
}

#[test]
fn kafka_under_systemd() {
    const PAGE: &str = "docs/DEPLOYMENT_GUIDE.md";
    let cluster = TestCluster::start(1);
    let mut terminal = Terminal::open(PAGE, &cluster);
    terminal.replace("10.0.0.1:9001,10.0.0.2:9001,10.0.0.3:9001", cluster.servers());
    terminal.replace_address("10.0.0.4:9092");
    terminal.replace_address("10.0.0.5:9092");
    let http = terminal.replace_address("10.0.0.4:9202").parse().expect("an address");
    terminal.write("defaults", &terminal.adapt(&find_block(PAGE, "ini", "OPTIONS=--listen")));
    terminal.shell(r#"while read -r line; do export "$line"; done < defaults"#);
    let _gateway = terminal.start_shell("tercet kafka $OPTIONS");
    wait_for("a ready gateway", || http_get(http, "/readyz").ok().filter(|(status, _)| *status == 200));
}
