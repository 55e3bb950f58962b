//! With SeaweedFS on loopback, which `.ci/deep backups` installs.

use std::fs;
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use rusty_s3::actions::ListObjectsV2;
use rusty_s3::{Bucket, Credentials, S3Action, UrlStyle};
use serde_json::{Value, json};
use tempfile::TempDir;
use tercet::Event;
use tercet::backup::Manifest;
use tercet::base::checksum::mix64;
use tercet::base::prng::Prng;

use super::proxy::{self, Fault};
use super::{ADDRESS, SECRET, finish, run_at, to_command};
use crate::certificates::Authority;
use crate::cli::archive::keep_briefly;
use crate::cli::archive_backups::{client, publish, tercet, wait_archived};
use crate::cli::backup_updates::publish_noise;
use crate::cluster::{CommandOutput, LIMIT, Running, TestCluster, spawn_program, unused_address, wait_for};

struct Server {
    _process: Running,
    url: String,
    tls_url: String,
    bucket: Bucket,
    credentials: Credentials,
    agent: ureq::Agent,
    dir: TempDir,
}

impl Server {
    fn start() -> Self {
        crate::needs::require(&["weed"]);
        let dir = tempfile::tempdir().unwrap();
        let user = |name, actions| json!({ "name": name, "credentials": [{ "accessKey": name, "secretKey": SECRET }], "actions": actions });
        let users = [
            user("writer", json!(["Admin", "Read", "Write", "List"])),
            user("reader", json!(["Read", "List"])),
        ];
        fs::write(dir.path().join("users.json"), json!({ "identities": users }).to_string()).unwrap();
        Authority::new().issue(dir.path(), "server.pem", &["127.0.0.1"]);

        let mut weed = Command::new("weed");
        weed.current_dir(&dir).args([
            "server",
            "-dir=.",
            "-ip=127.0.0.1",
            "-ip.bind=127.0.0.1",
            "-filer",
            "-s3",
        ]);
        weed.args([
            "-master.telemetry=false",
            "-master.volumeSizeLimitMB=256",
            "-volume.max=100",
            "-master.electionTimeout=1s",
            "-s3.port.iceberg=0",
        ]);
        weed.args(["-s3.config=users.json", "-s3.cert.file=server.pem", "-s3.key.file=server.pem"]);
        let mut listen = |option: &str| {
            let address = unused_address();
            weed.arg(format!("-{option}={}", address.rsplit_once(':').unwrap().1));
            address
        };
        for option in ["master.port", "volume.port", "filer.port"] {
            listen(option);
            listen(&format!("{option}.grpc"));
        }
        listen("s3.port.grpc");
        let url = format!("http://{}", listen("s3.port"));
        let tls_url = format!("https://{}", listen("s3.port.https"));
        let server = Self {
            _process: spawn_program(&mut weed),
            bucket: Bucket::new(url.parse().unwrap(), UrlStyle::Path, "backups", "us-east-1").unwrap(),
            url,
            tls_url,
            credentials: Credentials::new("writer", SECRET),
            agent: ureq::Agent::config_builder().proxy(None).build().new_agent(),
            dir,
        };
        let create = server.bucket.create_bucket(&server.credentials).sign(LIMIT);
        wait_for("the bucket", || server.agent.put(create.as_str()).send_empty().ok());
        server
    }

    fn put(&self, key: &str, bytes: &[u8]) {
        let url = self.bucket.put_object(Some(&self.credentials), &format!("billing/{key}")).sign(LIMIT);
        self.agent.put(url.as_str()).send(bytes).unwrap();
    }

    fn get(&self, key: &str) -> Vec<u8> {
        let url = self.bucket.get_object(Some(&self.credentials), &format!("billing/{key}")).sign(LIMIT);
        self.agent.get(url.as_str()).call().unwrap().into_body().read_to_vec().unwrap()
    }

    fn delete(&self, key: &str) {
        let url = self.bucket.delete_object(Some(&self.credentials), &format!("billing/{key}")).sign(LIMIT);
        self.agent.delete(url.as_str()).call().unwrap();
    }

    fn read_manifest(&self) -> Manifest {
        Manifest::decode(&self.get("manifest")).unwrap()
    }

    #[track_caller]
    fn assert_no_garbage(&self) {
        let mut list = self.bucket.list_objects_v2(Some(&self.credentials));
        list.with_prefix("billing/objects/");
        let page =
            self.agent.get(list.sign(LIMIT).as_str()).call().unwrap().into_body().read_to_string().unwrap();
        let objects = ListObjectsV2::parse_response(&page).unwrap().contents;
        let keys = Vec::from_iter(objects.iter().map(|object| &object.key["billing/".len()..]));
        assert_eq!(keys, Vec::from_iter(self.read_manifest().list_keys()));
    }
}

fn to_update(endpoint: &str, cluster: &TestCluster) -> Command {
    to_command(endpoint, &format!("backup --json --update {ADDRESS} --servers {}", cluster.servers()))
}

fn update(endpoint: &str, cluster: &TestCluster) -> CommandOutput {
    finish(&mut to_update(endpoint, cluster))
}

/// Into the directory `restored`.
fn restore(endpoint: &str, cluster: &TestCluster, flags: &str) -> CommandOutput {
    let dir = cluster.path("restored");
    let _ = fs::remove_dir_all(&dir);
    let config = cluster.nodes[0].config();
    run_at(
        endpoint,
        &format!("restore --json --input {ADDRESS} --config {config} --data-dir {}{flags}", dir.display()),
    )
}

fn export(endpoint: &str, address: &str) -> Vec<String> {
    let text = run_at(endpoint, &format!("log export --data-dir {address}")).expect_code(0).text();
    // The other lines are noise, which takes long to parse.
    let events = text
        .lines()
        .filter(|line| line.len() < 1000)
        .map(|line| serde_json::from_str::<Value>(line).unwrap());
    events.map(|event| event["body"].as_str().unwrap().to_owned()).collect()
}

#[test]
fn bucket_serves_each_command_and_keeps_a_previous_backup() {
    let server = Server::start();
    let url = &server.url;
    let mut cluster = TestCluster::start_with(1, keep_briefly);
    for topic in ["orders", "fills"] {
        tercet(&cluster, &format!("topic keep {topic} --forever")).expect_code(0);
    }
    publish(&client(&cluster), "orders", &["ada", "erased-order"]);
    publish(&client(&cluster), "fills", &["fill"]);
    wait_archived(&client(&cluster));
    update(url, &cluster).expect_code(0);
    let servers = cluster.servers();
    run_at(url, &format!("backup --output {ADDRESS}/ --servers {servers}"))
        .expect_code(2)
        .expect_line("use --update");
    run_at(url, &format!("backup --update s3://backups --servers {servers}"))
        .expect_code(2)
        .expect_line("is not empty");
    run_at(url, &format!("log dump --data-dir {ADDRESS}")).expect_code(0);

    tercet(&cluster, "topic erase orders --key erased-order --yes").expect_erased();
    tercet(&cluster, "topic keep fills --stop --yes").expect_code(0);
    let previous = format!("{ADDRESS}/previous-1");
    assert_eq!(update(url, &cluster).json()["previous_backups"], json!([previous]));
    assert_eq!(export(url, ADDRESS), ["ada"]);
    assert_eq!(export(url, &previous), ["ada", "erased-order", "fill"]);
    // The only intact backup stays until the other one is repaired.
    server.delete(&server.read_manifest().current.unwrap().log[0].object.key);
    let refuse_objects = |line: &str| match line.starts_with("PUT /backups/billing/objects") {
        true => Fault::Refuse(403, "", "AccessDenied"),
        false => Fault::None,
    };
    finish(to_update(&proxy::start(url, refuse_objects), &cluster).arg("--prune")).expect_code(2);
    assert_eq!(export(url, &previous).len(), 3);
    finish(to_update(url, &cluster).arg("--prune")).expect_code(0).expect_note("deleted the previous backup");
    server.assert_no_garbage();
    let has_text = |key| String::from_utf8_lossy(&server.get(key)).contains("erased-order");
    let manifest = server.read_manifest();
    assert!(!manifest.list_keys().into_iter().any(has_text));

    let mut verify = to_command(&server.tls_url, &format!("log verify --data-dir {ADDRESS}"));
    finish(&mut verify).expect_code(2).expect_line("AWS_CA_BUNDLE");
    finish(verify.env("AWS_CA_BUNDLE", server.dir.path().join("server.pem"))).expect_code(0);

    cluster.nodes[0].stop();
    let data_dir = cluster.nodes[0].data_dir.clone();
    fs::remove_dir_all(data_dir.join("group-0/archive")).unwrap();
    run_at(url, &format!("log import-archive --input {ADDRESS} --data-dir {}", data_dir.display()))
        .expect_code(0);
    restore(url, &cluster, "").expect_code(0);
    fs::remove_dir_all(&data_dir).unwrap();
    fs::rename(cluster.path("restored"), &data_dir).unwrap();
    cluster.nodes[0].start();
    assert_eq!(tercet(&cluster, "subscribe --topic orders --until-end").text(), "ada\n");
    update(url, &cluster).expect_code(2).expect_line("another cluster");
}

#[test]
fn wrong_settings_and_damage_get_one_line() {
    let server = Server::start();
    let url = &server.url;
    let cluster = TestCluster::start(1);
    publish_noise(&cluster, 20);
    update(url, &cluster).expect_code(0);
    for (variable, value, cause) in [
        ("AWS_ACCESS_KEY_ID", "nobody", "check AWS_ACCESS_KEY_ID"),
        ("AWS_ACCESS_KEY_ID", "reader", "s3:PutObject"),
        ("AWS_SECRET_ACCESS_KEY", "hunter2-wrong", "check AWS_SECRET_ACCESS_KEY"),
        ("AWS_ENDPOINT_URL", &url.replace("http", "https"), "check http or https"),
        (
            "AWS_ENDPOINT_URL",
            &proxy::start(url, |_| Fault::HideFailedCondition),
            "ignores conditional writes",
        ),
    ] {
        finish(to_update(url, &cluster).env(variable, value)).expect_code(2).expect_line(cause);
    }
    let mut late = to_update(url, &cluster);
    late.env("LD_PRELOAD", "/usr/$LIB/faketime/libfaketimeMT.so.1").env("FAKETIME", "-1h");
    finish(late.env("FAKETIME_DONT_FAKE_MONOTONIC", "1")).expect_code(2).expect_line("correct the clock");
    run_at(url, "log verify --data-dir s3://absent/billing").expect_code(2).expect_line("doesn't exist");

    // The server refuses the probes of this large manifest before it has read them.
    let mut manifest = server.read_manifest();
    let files = &mut manifest.previous.entry(1).or_default().files;
    files.extend((0..30_000).map(|number| (format!("{number:0100}"), Vec::new())));
    server.put("manifest", &manifest.encode());
    finish(to_update(url, &cluster).arg("--prune")).expect_code(0);

    let log = server.read_manifest().current.unwrap().log;
    let mut bytes = server.get(&log[1].object.key);
    bytes[100_000] ^= 1;
    server.put(&log[1].object.key, &bytes);
    restore(url, &cluster, "").expect_code(4).expect_line(&log[1].object.key);
    server.delete(&log[0].object.key);
    restore(url, &cluster, "").expect_code(4).expect_line(&format!("{} is missing", log[0].object.key));
    assert!(!cluster.path("restored").exists());
    update(url, &cluster).expect_code(0).expect_line("was missing or damaged");
    restore(url, &cluster, "").expect_code(0);
}

/// A failed request is no damage, so `--accept-loss` must give up nothing.
#[test]
fn restore_changes_nothing_if_the_server_fails_at_any_request() {
    let server = Server::start();
    let cluster = TestCluster::start_with(1, keep_briefly);
    tercet(&cluster, "topic keep orders --forever").expect_code(0);
    publish(&client(&cluster), "orders", &["ada"]);
    wait_archived(&client(&cluster));
    update(&server.url, &cluster).expect_code(0);
    for failing in 0..100 {
        let count = AtomicU64::new(0);
        let proxy =
            proxy::start(&server.url, move |_| match count.fetch_add(1, Ordering::Relaxed) == failing {
                true => Fault::Refuse(400, "", "ExpiredToken"),
                false => Fault::None,
            });
        let restored = restore(&proxy, &cluster, " --accept-loss");
        if restored.code == Some(0) {
            assert!(failing > 5 && !restored.stderr.contains("gave up"), "{restored:?}");
            return;
        }
        restored.expect_code(2).expect_line("AWS_SESSION_TOKEN");
        assert_eq!(fs::read_dir(cluster.path("restored")).map_or(0, Iterator::count), 0);
    }
    panic!("a restore has too many requests");
}

#[test]
fn update_reads_all_pages_of_the_list() {
    let server = Server::start();
    let cluster = TestCluster::start(1);
    publish_noise(&cluster, 2);
    update(&server.url, &cluster).expect_code(0);
    (0..1100).for_each(|number| server.put(&format!("objects/0-{number}"), b"of a killed run"));
    let requests = Arc::new(Mutex::new(String::new()));
    let noted = Arc::clone(&requests);
    let proxy = proxy::start(&server.url, move |line| {
        noted.lock().unwrap().push_str(line);
        Fault::None
    });
    assert_eq!(update(&proxy, &cluster).expect_code(0).json()["bytes"], 0);
    assert!(
        !requests.lock().unwrap().contains("GET /backups/billing/objects"),
        "the tags show that all is intact"
    );
    server.assert_no_garbage();
}

fn start_faulty_proxy(server: &Server) -> String {
    let count = AtomicU64::new(0);
    proxy::start(&server.url, move |_| match mix64(count.fetch_add(1, Ordering::Relaxed)) % 40 {
        0 => Fault::LoseRequest,
        1 | 2 => Fault::CutAnswer,
        3 => Fault::FlipBit,
        4 => Fault::Refuse(500, "", "InternalError"),
        5 => Fault::Refuse(503, "", "SlowDown"),
        _ => Fault::None,
    })
}

/// The body of each order is its number. Other events make the log grow, and retention shortens it.
fn publish_until(cluster: &TestCluster, is_over: &AtomicBool) {
    let mut publisher = client(cluster).anonymous_publisher().unwrap();
    for number in (0..100_000).take_while(|_| !is_over.load(Ordering::Relaxed)) {
        publisher.send(Event::new("noise", &[0xff; 20_000])).unwrap();
        publisher.publish(Event::new("orders", &number.to_string())).unwrap();
        std::thread::sleep(Duration::from_millis(20));
    }
}

#[test]
fn backup_restores_after_each_killed_or_overtaken_update() {
    let server = Server::start();
    let proxy = start_faulty_proxy(&server);
    let cluster = TestCluster::start_with(1, |settings| {
        settings.log.retention_bytes = Some(8 << 20);
        settings.log.retention_slack_bytes = Some(0);
    });
    tercet(&cluster, "topic keep orders --forever").expect_code(0);
    let is_over = AtomicBool::new(false);
    let kill_updates = || {
        let mut random = Prng::new(1);
        let mut finished = 0;
        let mut duration = Duration::ZERO;
        let mut killed = 0;
        for round in 0..1000 {
            if round % 8 == 0 {
                let started = Instant::now();
                finished = update(&proxy, &cluster).expect_code(0).json()["last_offset"].as_u64().unwrap();
                duration = started.elapsed();
                server.assert_no_garbage();
            }
            let count = 1 + usize::from(round % 3 == 0);
            let running = Vec::from_iter((0..count).map(|_| spawn_program(&mut to_update(&proxy, &cluster))));
            std::thread::sleep(duration.mul_f64(random.below(1000) as f64 / 1000.0));
            for update in running {
                update.signal(rustix::process::Signal::KILL);
                let ended = update.wait();
                match ended.code {
                    Some(0) => finished = finished.max(ended.json()["last_offset"].as_u64().unwrap()),
                    Some(_) => assert!(ended.stderr.contains("another "), "{ended:?}"),
                    None => killed += 1,
                }
            }
            // The last write of a killed update can arrive during a restore, but it deletes nothing.
            let restored = restore(&proxy, &cluster, "").expect_code(0).json();
            assert!(restored["last_offset"].as_u64().unwrap() >= finished, "round {round}");
            let orders = export(&server.url, cluster.path("restored").to_str().unwrap());
            assert!(orders.iter().cloned().eq((0..orders.len()).map(|number| number.to_string())));
            assert!(orders.len() as u64 >= finished / 2, "round {round}");
            if killed >= 100 {
                return;
            }
        }
        panic!("only {killed} updates were killed");
    };
    std::thread::scope(|scope| {
        scope.spawn(|| publish_until(&cluster, &is_over));
        let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(kill_updates));
        is_over.store(true, Ordering::Relaxed);
        result.unwrap();
    });
}
