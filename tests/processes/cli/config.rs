//! `tercet config` and `tercet doctor`.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;

use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};

use crate::certificates::Authority;
use crate::cluster::{run, tercet};

fn write_config(text: &str) -> (tempfile::TempDir, String) {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("cluster.toml");
    fs::write(&file, text).expect("a writable directory");
    let file = file.to_str().expect("UTF-8").to_owned();
    (dir, file)
}

const TWO_NODES: &str = "cluster = 'billing'\ntoken = 'secret'\ndata_dir = '/data'\n\
    [[nodes]]\nid = 2\nclient = 'b:1'\npeer = 'b:2'\n[[nodes]]\nid = 1\nclient = 'a:1'\npeer = 'a:2'\n";

#[test]
fn example_is_a_valid_configuration() {
    let example = run(&["config", "example"]).expect_code(0).text();
    let (_dir, file) = write_config(&example);
    let checked = run(&["config", "check", "--config", &file]).expect_code(0).text();
    assert!(checked.contains("is valid: cluster 'demo' with 1 node\n"), "{checked}");
}

#[test]
fn settings_are_checked_for_every_node() {
    let (_dir, file) = write_config(&format!("{TWO_NODES}[security]\nallow_plaintext = true\n"));
    run(&["config", "check", "--config", &file]).expect_code(0).expect_line("an odd number is better");
    run(&["config", "check", "--config", &file, "--node-id", "3"])
        .expect_code(2)
        .expect_line("not in the list");
    let (_dir, file) = write_config(&format!("{TWO_NODES}[lock]\n"));
    run(&["config", "check", "--config", &file]).expect_code(2).expect_line("unknown key `lock`");
}

#[test]
fn files_of_the_security_section_are_checked() {
    let (dir, config) = write_config("");
    let file = |name: &str| dir.path().join(name);
    let check = |nodes: &str, security: &str| {
        let security = security.replace("DIR", &dir.path().display().to_string());
        fs::write(&config, format!("{nodes}[security]\n{security}")).expect("a writable file");
        run(&["config", "check", "--config", &config])
    };
    let refused = |security: &str, message: &str| {
        check(TWO_NODES, security).expect_code(2).expect_line(message);
    };
    let authority = Authority::new();
    let own = "tls_cert = 'DIR/node-2.pem'\n";
    let pem = fs::read_to_string(authority.node(dir.path(), 2)).expect("a file");
    fs::set_permissions(file("node-2.pem"), Permissions::from_mode(0o600)).expect("an own file");
    // The settings don't say which node this is.
    check(TWO_NODES, own).expect_code(0).expect_line("an odd number is better");
    authority.node(dir.path(), 3);
    refused("tls_cert = 'DIR/node-3.pem'", "node-3.pem has no certificate for node-2.tercet.internal");
    for (usage, missing) in [(ServerAuth, "clientAuth"), (ClientAuth, "serverAuth")] {
        let names = ["node-2.tercet.internal", "node.tercet.internal"];
        authority
            .issue_with(dir.path(), "half.pem", &names, |params| params.extended_key_usages = vec![usage]);
        refused("tls_cert = 'DIR/half.pem'", &format!("half.pem does not allow {missing}; create one"));
    }
    refused("tls_cert = 'DIR/none.pem'", "(os error 2); run this check on the node's machine");
    refused("tls_cert = ''", "security.tls_cert: is empty");
    fs::write(file("half.pem"), &pem[..pem.len() / 2]).expect("a new file");
    refused("tls_cert = 'DIR/half.pem'", "half.pem: it is incomplete or damaged; copy it again");
    fs::write(file("clients.toml"), "[a]\nadmin = 1").expect("a new file");
    refused(
        &format!("{own}clients = 'DIR/clients.toml'"),
        "clients.toml: line 2: admin: expected true or false",
    );
    rustix::fs::mkfifoat(rustix::fs::CWD, file("fifo"), rustix::fs::Mode::RWXU).expect("a new name");
    refused("tls_cert = 'DIR/fifo'", "fifo: it is a pipe or a device");
    refused(&format!("{own}clients = 'DIR/fifo'"), "fifo: it is a pipe or a device");

    fs::write(file("ca-key.pem"), "").expect("a new file");
    let warned = check(TWO_NODES, own).expect_code(0).stderr;
    assert!(warned.contains("ca-key.pem is on a node; keep it elsewhere"), "{warned}");
    // All nodes run on this machine.
    let local = TWO_NODES.replace("'a:", "'127.0.0.1:").replace("'b:", "'127.0.0.1:1");
    check(&local, own).expect_code(0).expect_line("an odd number is better");
}

#[test]
fn files_are_read_as_people_save_them() {
    let text = TWO_NODES.replace("billing", "Zoë");
    let check = |bytes: &[u8]| {
        let (_dir, file) = write_config("");
        fs::write(&file, bytes).expect("a writable file");
        run(&["config", "show", "--node-id", "1", "--config", &file])
    };
    let expected = check(text.as_bytes()).expect_code(0).text();
    assert!(expected.contains("Zoë"), "{expected}");
    for same in [text.replace('\n', "\r\n"), format!("\u{feff}{text}"), text.trim_end().to_owned()] {
        assert_eq!(check(same.as_bytes()).expect_code(0).text(), expected, "{same:?}");
    }
    let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let refused = |bytes: &[u8], message: &str| drop(check(bytes).expect_code(2).expect_line(message));
    refused(&utf16, "line 1 is not UTF-8");
    refused(&[b"\xff\xfe", &utf16[..]].concat(), "line 1 is not UTF-8");
    refused(text.replace('\n', "\r").as_bytes(), "carriage return");
    refused(b"data_dir = 'd'\ncluster = 'Zo\xeb'\n", "line 2 is not UTF-8");
}

#[test]
fn origin_of_each_setting_is_shown() {
    let (_dir, file) = write_config(TWO_NODES);
    let mut command = tercet();
    command.args(["config", "show", "--origin", "--node-id", "2", "--config", &file]);
    let output = command.env("TERCET_LOG_DURABILITY", "memory").output().expect("the binary starts");
    let text = String::from_utf8(output.stdout).expect("UTF-8");
    let origin = |setting: &str| {
        let line = text.lines().find(|line| line.starts_with(setting));
        line.and_then(|line| line.split_once("  # ")).unwrap_or_else(|| panic!("no {setting} in\n{text}")).1
    };
    assert_eq!(origin("node_id = 2"), "--node-id");
    assert_eq!(origin("durability = \"memory\""), "TERCET_LOG_DURABILITY");
    assert_eq!(origin("client = \"a:1\""), format!("{file}:10"));
    assert_eq!(origin("idle = "), "default");
    assert!(!text.contains("secret"), "{text}");
}

#[test]
fn doctor_measures_the_disk_and_the_peers() {
    let dir = tempfile::tempdir().expect("a directory");
    let data_dir = dir.path().to_str().expect("UTF-8");
    let nodes = TWO_NODES.replace("'a:", "'127.0.0.1:").replace("'b:", "'127.0.0.2:");
    let (_dir, file) = write_config(&nodes);
    let doctor = ["doctor", "--config", &file, "--node-id", "2", "--data-dir", data_dir, "--json"];
    let found = run(&doctor).expect_code(0).json();
    let names: Vec<&str> = found["checks"]
        .as_array()
        .expect("checks")
        .iter()
        .filter_map(|check| check["name"].as_str())
        .collect();
    for name in ["flush of 32 KiB", "round trip", "file system", "open files"] {
        assert!(names.contains(&name), "{found}");
    }
    assert!(found["expected_p99_us"].as_f64() >= found["expected_p50_us"].as_f64(), "{found}");
    assert_eq!(std::fs::read_dir(dir.path()).expect("a directory").count(), 0, "it changes nothing");
}
