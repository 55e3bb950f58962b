//! Messages name the real cause, also if it lies elsewhere than the command can see.

use std::fs;
use std::net::TcpListener;
use std::process::Stdio;

use rustix::fs::{FlockOperation, flock};

use crate::cluster::{TERCET, TestCluster, run, run_with, spawn_program, tercet, unused_address, wait_for};

#[test]
fn server_lists_of_other_programs_are_explained() {
    for (servers, cause) in [
        ("127.0.0.1:1 127.0.0.1:2", "separate servers with commas"),
        ("a:1;b:1", "separate servers with commas"),
        ("tcp://127.0.0.1:1", "write only host:port"),
        ("tcp://a:1;tcp://b:1", "write only host:port"),
        ("::1", "write an IPv6 address in brackets"),
    ] {
        run(&["status", "--servers", servers]).expect_code(2).expect_line(cause);
    }
}

#[test]
fn new_cluster_names_what_it_waits_for() {
    let mut cluster = TestCluster::start(3);
    for node in &mut cluster.nodes {
        node.kill();
        fs::remove_dir_all(&node.data_dir).unwrap();
        run(&["format", "--config", node.config()]).expect_code(0);
    }
    cluster.nodes[..2].iter_mut().for_each(|node| node.launch());
    let servers = cluster.servers();
    let publish = ["publish", "--servers", &servers, "--topic", "t", "--timeout", "3s"];
    run_with(&publish, b"a\n").expect_code(3).expect_line("start the others");
    run(&["member", "list", "--servers", &servers, "--timeout", "3s"])
        .expect_code(3)
        .expect_line("start the others");
}

#[test]
fn commands_say_what_they_wait_for() {
    let nobody = unused_address();
    let publish = ["publish", "--servers", &nobody, "--topic", "t", "--timeout", "4s"];
    let ended = run_with(&publish, b"a\n").expect_code(3);
    let lines: Vec<&str> = ended.stderr.lines().collect();
    assert!(
        lines.len() == 2 && lines.iter().all(|line| line.contains("no node reachable")),
        "{}",
        ended.stderr
    );
    assert!(
        lines[0].contains("within 1s") && lines[0].ends_with("retrying for up to 4s"),
        "{}",
        ended.stderr
    );
}

#[test]
fn wildcards_of_other_systems_are_named() {
    let cluster = TestCluster::start(1);
    let servers = cluster.servers();
    let subscribe = |topic| run(&["subscribe", "--servers", &servers, "--until-end", "--topic", topic]);
    for (topic, prefix) in
        [("orders.>", "'orders.*'"), ("orders/#", "'orders/*'"), ("orders/+/new", "'orders/*'"), (">", "'*'")]
    {
        subscribe(topic).expect_code(0).expect_line(prefix);
    }
    for (topic, mistake) in [
        ("a,b", "',' doesn't separate topics: this selects only the topic 'a,b'"),
        ("a|b", "'|' doesn't separate topics"),
        ("orders\\..*", "not a regular expression"),
        ("fills$", "not a regular expression"),
        ("^orders.*", "not a regular expression: this selects only topics that begin with '^orders.'"),
    ] {
        subscribe(topic).expect_code(0).expect_line(mistake);
        run(&["topic", "list", "--servers", &servers, "--json", topic]).expect_code(0).expect_line(mistake);
        let options = ["--consumer", "reader", "--until-end", "--topic", topic];
        let ended = run(&[&["subscribe", "--servers", &servers], &options[..]].concat());
        assert!(ended.stderr.contains(mistake), "{}", ended.stderr);
    }
    for topic in ["orders.*", "orders", "c#", "a>b", "a^b"] {
        assert_eq!(subscribe(topic).expect_code(0).stderr, "", "{topic}");
    }
}

#[test]
fn local_cluster_names_the_flag_for_its_ports() {
    let address = unused_address();
    let _other = TcpListener::bind(&address).unwrap();
    let (_, port) = address.rsplit_once(':').unwrap();
    run(&["dev", "--nodes", "1", "--base-port", port]).expect_code(2).expect_line("--base-port");
}

#[test]
fn empty_variables_count_as_not_set() {
    let mut cluster = TestCluster::start_with(1, |settings| settings.token.0 = "secret".to_owned());
    cluster.nodes[0].kill();
    let mut command = tercet();
    command.args(["config", "show", "--config", cluster.nodes[0].config()]);
    for name in ["TOKEN", "NODE_ID", "LOG", "LOG_DURABILITY", "DATA_DIR"] {
        command.env(format!("TERCET_{name}"), "");
    }
    let shown = command.output().unwrap();
    assert!(shown.status.success(), "{shown:?}");
    assert!(String::from_utf8_lossy(&shown.stdout).contains("token = \"(hidden)\""), "{shown:?}");
}

#[test]
fn mistaken_directories_are_refused() {
    let mut cluster = TestCluster::start(1);
    cluster.publish("one\n");
    assert_eq!(cluster.nodes[0].stop(), Some(0));
    let place = cluster.path("place");
    fs::create_dir(&place).unwrap();
    let data_dir = cluster.nodes[0].data_dir.to_str().unwrap().to_owned();
    let servers = unused_address();
    let commands: [(&[&str], &str); 4] = [
        (&["format", "--data-dir"], "~/tercet"),
        (&["format", "--data-dir"], "data2\r"),
        (&["restore", "--input", &data_dir, "--data-dir"], "~/tercet"),
        (&["backup", "--servers", &servers, "--timeout", "1ms", "--output"], "~/copy"),
    ];
    for (arguments, directory) in commands {
        let mut command = tercet();
        command.args(arguments).arg(directory).current_dir(&place).stdin(Stdio::null());
        if arguments[0] != "backup" {
            command.args(["--config", cluster.nodes[0].config()]);
        }
        let ended = command.output().unwrap();
        let stderr = String::from_utf8_lossy(&ended.stderr);
        assert!(
            ended.status.code() == Some(2) && stderr.contains("the directory '"),
            "{arguments:?}: {stderr}"
        );
        assert_eq!(fs::read_dir(&place).unwrap().count(), 0, "{arguments:?}");
    }

    // Earlier releases accepted these names.
    let node = &mut cluster.nodes[0];
    let settings = fs::read_to_string(&node.config).unwrap();
    fs::write(&node.config, settings.replace(&data_dir, &format!("{data_dir}\\r"))).unwrap();
    fs::rename(&data_dir, format!("{data_dir}\r")).unwrap();
    assert!(run(&["format", "--config", node.config()]).expect_code(0).text().contains("already formatted"));
    node.start();
    node.wait_log("has a control character in its name");
    assert_eq!(cluster.read(0, "t"), b"one\n");
}

/// On NFS, an exclusive lock needs permission to write.
#[test]
fn files_are_checked_with_a_shared_lock() {
    let mut cluster = TestCluster::start(1);
    cluster.publish("one\n");
    assert_eq!(cluster.nodes[0].stop(), Some(0));
    let data_dir = &cluster.nodes[0].data_dir;
    let export = ["log", "export", "--data-dir", data_dir.to_str().unwrap()];
    let lock = fs::File::open(data_dir.join("lock")).unwrap();
    flock(&lock, FlockOperation::LockShared).unwrap();
    assert!(run(&export).expect_code(0).text().contains("\"one\""));
    flock(&lock, FlockOperation::LockExclusive).unwrap();
    run(&export).expect_code(2).expect_line("in use by a running node");
}

#[test]
fn reader_without_a_leader_warns() {
    let mut cluster = TestCluster::start(3);
    cluster.publish("first\n");
    let output = cluster.path("output");
    let script = format!("exec \"$@\" subscribe --servers {} >{} 2>&1", cluster.server(2), output.display());
    let _reader = spawn_program(std::process::Command::new("sh").args(["-c", &script, "sh"]).args(TERCET));
    let wait_text = |text| wait_for(text, || fs::read_to_string(&output).ok()?.find(text));
    wait_text("first");
    cluster.nodes[0].kill();
    cluster.nodes[1].kill();
    wait_text("its nodes have known no leader for 10 s");
}
