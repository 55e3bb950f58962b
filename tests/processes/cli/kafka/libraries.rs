//! Libraries for Python and JavaScript. The tests install them.

mod deep {
    use std::collections::HashSet;
    use std::path::{Path, PathBuf};
    use std::process::Command;

    use rustix::process::Signal;
    use serde_json::json;
    use tempfile::TempDir;
    use tercet::kafka::wire::Api;

    use crate::cli::kafka::{
        ALL_OPTIONS, Gateway, bodies, delete_up_to, logins, offsets, with_short_retention,
    };
    use crate::cluster::{Running, TestCluster, run, signal_pid, spawn_program, unused_address, wait_for};
    use crate::needs::{Skip, skip};

    const CONFLUENT: &str = "confluent-kafka>=2.16,<3";
    const KAFKA_PYTHON: &str = "kafka-python>=3,<4";

    fn script(name: &str) -> PathBuf {
        Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/processes/cli/kafka").join(name)
    }

    struct Library {
        name: &'static str,
        dir: TempDir,
    }

    impl Library {
        fn install(package: &'static str) -> Self {
            let name = package.split(['>', '=', '@']).next().expect("a name");
            let install = if name == "kafkajs" {
                crate::needs::require(&["node", "npm"]);
                "npm install --prefix . \"$1\" snappyjs@0.7 lz4js@0.2 @bokuweb/zstd-wasm@0.0.27"
            } else {
                "python3 -m venv . && bin/pip install \"$1\" lz4 python-snappy zstandard"
            };
            let dir = tempfile::tempdir().expect("a directory");
            // Large packages can take minutes on a busy machine.
            let installed = Command::new("sh")
                .args(["-c", install, "sh", package])
                .current_dir(&dir)
                .output()
                .expect("a shell");
            assert!(installed.status.success(), "{}", String::from_utf8_lossy(&installed.stderr));
            Self { name, dir }
        }

        fn spawn(&self, arguments: &[&str]) -> Running {
            let dir = self.dir.path();
            if self.name == "kafkajs" {
                let mut node = Command::new("node");
                spawn_program(
                    node.arg(script("library.js")).args(arguments).env("NODE_PATH", dir.join("node_modules")),
                )
            } else {
                spawn_program(
                    Command::new(dir.join("bin/python"))
                        .arg(script("library.py"))
                        .arg(self.name)
                        .args(arguments),
                )
            }
        }

        /// `refusal` is its error for a transaction, if it has those.
        fn check_records(&self, refusal: Option<&str>) {
            let cluster = TestCluster::start(1);
            let gateways = Gateway::start_two(&cluster);
            let seen = self.spawn(&["records", &gateways[0].address]).wait().expect_code(0).json();
            for codec in ["none", "gzip", "snappy", "lz4", "zstd"] {
                let topic = format!("{}.{codec}", self.name);
                assert_eq!(seen[&topic], json!(offsets(&cluster, &topic)));
            }
            if let Some(refusal) = refusal {
                let text = self.spawn(&["transaction", &gateways[0].address]).wait().expect_code(0).text();
                println!("{}: {text}", self.name);
                assert!(text.contains(refusal), "{text}");
            }
        }

        /// Publishes to a topic of each of two gateways, while `disturb` runs. That gets a function that waits for new events.
        fn check_numbers(
            &self,
            may_repeat: bool,
            disturb: impl FnOnce(&mut TestCluster, &mut [Gateway; 2], &dyn Fn(&TestCluster)),
        ) {
            let mut cluster = TestCluster::start(3);
            let mut gateways = Gateway::start_two(&cluster);
            let topics = gateways.each_ref().map(Gateway::own_name);
            let addresses = format!("{},{}", gateways[0].address, gateways[1].address);
            let producer = self.spawn(&["numbers", &addresses, &topics[0], &topics[1]]);
            let wait_for_events = |cluster: &TestCluster| {
                for topic in &topics {
                    let before = offsets(cluster, topic).len();
                    wait_for("more events", || (offsets(cluster, topic).len() > before + 200).then_some(()));
                }
            };
            wait_for_events(&cluster);
            disturb(&mut cluster, &mut gateways, &wait_for_events);
            wait_for_events(&cluster);
            let result = producer.wait().expect_code(0).json();
            println!("{}: {result}", self.name);
            let numbers: Vec<_> =
                (0..result["count"].as_u64().expect("a count")).map(|number| number.to_string()).collect();
            for topic in &topics {
                let mut stored = bodies(&cluster, topic);
                let mut seen = HashSet::new();
                stored.retain(|body| seen.insert(body.clone()) || !may_repeat);
                assert!(stored == numbers, "events are lost, doubled or reordered");
            }
        }

        fn check_failures(&self) {
            self.check_numbers(false, |cluster, gateways, wait_for_events| {
                for gateway in gateways {
                    gateway.kill();
                    wait_for_events(cluster);
                    gateway.restart();
                    wait_for_events(cluster);
                }
                let leader = cluster.leader();
                cluster.nodes[leader].kill();
            });
            self.check_numbers(false, |cluster, [frozen, other], wait_for_events| {
                signal_pid(frozen.child.id(), Signal::STOP);
                other.wait_log("is down (no answer)");
                wait_for_events(cluster);
                signal_pid(frozen.child.id(), Signal::CONT);
            });
            // Events that are in flight at this moment can be stored twice.
            self.check_numbers(true, |cluster, gateways, _| {
                let listed =
                    run(&["producer", "list", "--servers", &cluster.servers()]).expect_code(0).text();
                let name =
                    listed.split_whitespace().find(|word| word.starts_with("kafka/")).expect("a producer");
                run(&["producer", "delete", "--servers", &cluster.servers(), name]).expect_code(0);
                let has_noticed = |gateway: &Gateway| gateway.stderr().contains("has forgotten producer");
                wait_for("a warning", || gateways.iter().any(has_noticed).then_some(()));
            });
        }
    }

    /// A program publishes to a new topic, and its group continues there after retention has deleted other topics' events.
    fn check_defaults(program: impl Fn() -> Command) {
        let cluster = with_short_retention(1, 0);
        let gateway = Gateway::start(&cluster);
        let run = |arguments: &[&str]| {
            spawn_program(program().arg(&gateway.address).args(arguments)).wait().expect_code(0).text()
        };
        run(&["publish", "a", "b"]);
        assert_eq!(run(&["earliest", "2"]), "a\nb\n");
        delete_up_to(&cluster, offsets(&cluster, "new")[1] + 1);
        run(&["publish", "c", "d"]);
        assert_eq!(run(&["latest", "2"]), "c\nd\n");
    }

    #[test]
    fn quix_streams_works() {
        let library = Library::install("quixstreams>=3,<4");
        check_defaults(|| {
            let mut python = Command::new(library.dir.path().join("bin/python"));
            python.arg(script("defaults.py")).current_dir(&library.dir);
            python
        });
    }

    #[test]
    fn sarama_works() {
        crate::needs::require(&["go"]);
        let dir = tempfile::tempdir().expect("a directory");
        let mut go = Command::new("go");
        go.arg("build").arg(script("defaults.go")).current_dir(&dir);
        assert!(
            go.env("GO111MODULE", "off").env("GOPATH", "/usr/share/gocode").status().expect("Go").success()
        );
        check_defaults(|| Command::new(dir.path().join("defaults")));
    }

    #[test]
    fn java_works() {
        let Some(class_path) = std::env::var_os("KAFKA_CLASS_PATH") else {
            return skip(
                Skip::NoKafkaForJava,
                "set KAFKA_CLASS_PATH to the jars of kafka-clients and slf4j-api",
            );
        };
        let java = || {
            let mut java = Command::new("java");
            java.arg("-cp").arg(&class_path).arg(script("Defaults.java"));
            java
        };
        check_defaults(java);

        let cluster = TestCluster::start(1);
        let gateway = Gateway::start_with_all_options(&cluster);
        let run = |arguments: &[&str]| {
            spawn_program(java().arg(&gateway.address).args(arguments)).wait().expect_code(0).text()
        };
        for value in ["old", "new"] {
            run(&["create"]);
            run(&["publish", value]);
            assert_eq!(run(&["earliest", "1"]).trim(), value);
            run(&["delete"]);
        }
    }

    #[test]
    fn python_clients_administer_topics() {
        let cluster = TestCluster::start(1);
        let gateway = Gateway::start_with_all_options(&cluster);
        let confluent = Library::install(CONFLUENT);
        Library::install(KAFKA_PYTHON).spawn(&["again", &gateway.address]).wait().expect_code(0);
        for scenario in ["again", "settings"] {
            confluent.spawn(&[scenario, &gateway.address]).wait().expect_code(0);
        }

        let dir = tempfile::tempdir().expect("a directory");
        let (cluster, file) = logins::start_cluster(dir.path());
        let gateway = Gateway::start_at(
            &cluster,
            &unused_address(),
            &[&ALL_OPTIONS[..], &["--logins", &file]].concat(),
        );
        confluent.spawn(&["kept", &gateway.address, "billing", "secret", "invoices.a"]).wait().expect_code(0);
        assert!(run(&["topic", "keep", "--servers", &cluster.servers()]).text().contains("invoices.a"));
    }

    #[test]
    fn confluent_kafka_works() {
        let library = Library::install(CONFLUENT);
        let cluster = TestCluster::start(1);
        library.spawn(&["tools", &Gateway::start(&cluster).address]).wait().expect_code(0);
        library.check_records(Some("TRANSACTIONAL_ID_AUTHORIZATION_FAILED"));
        library.check_failures();
    }

    #[test]
    fn kafka_python_3_works() {
        let library = Library::install(KAFKA_PYTHON);
        let cluster = TestCluster::start(1);
        let gateway = Gateway::start(&cluster);
        let mut python = Command::new(library.dir.path().join("bin/python"));
        let checked =
            spawn_program(python.arg(script("versions.py")).arg(&gateway.address)).wait().expect_code(0);
        assert_eq!(checked.json(), Api::ALL.iter().map(|api| api.versions().len()).sum::<usize>() - 1);
        library.check_records(Some("TransactionalIdAuthorizationFailed"));
        library.check_failures();
    }

    #[test]
    fn kafka_python_2_works() {
        Library::install("kafka-python==2.0.2").check_records(None);
    }

    #[test]
    fn kafkajs_works() {
        Library::install("kafkajs@2.2.4").check_records(Some("Failed to find group coordinator"));
    }
}
