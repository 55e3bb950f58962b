//! How operators format, start and restart nodes.

use std::fs;
use std::os::unix::fs::{MetadataExt, chown};
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};
use tercet::host::node_process::kill_with_parent;

use crate::cluster::{LIMIT, TERCET, TestCluster, run, run_with, tercet, wait_for};
use crate::needs::{Skip, require, skip};

/// Path and content of each file below a directory.
fn files(dir: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let mut found = Vec::new();
    for file in fs::read_dir(dir).expect("readable") {
        let path = file.expect("readable").path();
        if path.is_dir() {
            found.extend(files(&path));
        } else {
            found.push((path.clone(), fs::read(&path).expect("readable")));
        }
    }
    found.sort();
    found
}

#[test]
fn format_can_be_repeated_after_use() {
    let mut cluster = TestCluster::start(2);
    cluster.publish("one\n");
    let joined = cluster.add_node();
    let format = |position: usize, join: &[&str]| {
        run(&[&["format", "--config", cluster.nodes[position].config()], join].concat())
    };
    assert!(format(0, &[]).expect_code(0).text().contains("already formatted"), "while the node runs");
    let configs: Vec<String> = cluster.nodes.iter().map(|node| node.config().to_owned()).collect();
    let data_dirs: Vec<PathBuf> = cluster.nodes.iter().map(|node| node.data_dir.clone()).collect();
    cluster.stop_and_verify();
    let before: Vec<_> = data_dirs.iter().map(|dir| files(dir)).collect();
    for (position, arguments) in [(0, &["format"][..]), (joined, &["format", "--join"])] {
        // No other node runs, so this asks nobody.
        let again = run(&[arguments, &["--config", &configs[position]]].concat()).expect_code(0);
        assert!(again.text().contains("already formatted"), "{}", again.text());
        assert_eq!(again.stderr, "");
    }
    let of_first = data_dirs[0].to_str().unwrap();
    run(&["format", "--config", &configs[1], "--data-dir", of_first])
        .expect_code(2)
        .expect_line("belongs to node 1 of the cluster 'test', but the settings are for node 2 of 'test'");
    let other = cluster.path("other.toml");
    let settings =
        fs::read_to_string(&configs[0]).unwrap().replace("cluster = \"test\"", "cluster = \"other\"");
    fs::write(&other, settings).unwrap();
    run(&["format", "--config", other.to_str().unwrap()])
        .expect_code(2)
        .expect_line("belongs to node 1 of the cluster 'test', but the settings are for node 1 of 'other'");
    assert!(data_dirs.iter().map(|dir| files(dir)).eq(before), "nothing changes");

    fs::remove_file(data_dirs[0].join("identity")).unwrap();
    for command in ["format", "node"] {
        run(&[command, "--config", &configs[0]])
            .expect_code(2)
            .expect_line("its file `identity` is missing; keep");
    }
}

#[test]
fn node_of_another_cluster_is_named() {
    let mut cluster = TestCluster::start(2);
    let members = cluster.servers();
    let stray = cluster.add_stray(true);
    let first_lines = cluster.nodes[stray].stderr();
    let (waits, _) = first_lines.split_once("node is ready").expect("the last line of the start");
    assert!(waits.contains("takes no part in the cluster yet: it waits for all nodes"), "{first_lines}");
    let way_out = "run `tercet format --join`";
    wait_for("the log names the way out", || cluster.nodes[stray].stderr().contains(way_out).then_some(()));
    let status = run(&["status", "--servers", &cluster.server(stray)]).expect_code(3).text();
    assert!(status.contains("node 3: belongs to another cluster than its other nodes. "), "{status}");
    let config = cluster.nodes[stray].config().to_owned();
    let before = files(&cluster.nodes[stray].data_dir);
    run(&["format", "--join", "--config", &config]).expect_code(2).expect_line("set data_dir to a new one");
    assert_eq!(files(&cluster.nodes[stray].data_dir), before);
    run(&["subscribe", "--until-end", "--servers", &cluster.server(stray)])
        .expect_code(3)
        .expect_note("a new cluster starts when all its nodes have connected");
    let servers = members.clone();
    let client = cluster.server(stray);
    let add =
        ["member", "add", "--servers", &servers, "--node", "3", "--client", &client, "--peer", "127.0.0.1:1"];
    run(&add).expect_code(1).expect_line("node 3 runs with a data directory that belongs to another cluster");
    cluster.nodes[stray].kill();

    let alone = cluster.add_stray(false);
    let publish = ["publish", "--servers", &cluster.server(alone), "--topic", "t"];
    run_with(&publish, b"astray\n").expect_code(0);
    // As many servers of each cluster.
    let servers = [members.split(',').next().unwrap(), &cluster.server(alone)].join(",");
    let status = run(&["status", "--servers", &servers]).text();
    assert!(
        status.contains(&format!("{}: belongs to another cluster: node 4 leads", cluster.server(alone))),
        "{status}"
    );
    assert!(status.contains("node-lost-its-disk.md") && !status.contains("node 4: "), "{status}");
}

#[test]
fn node_stops_without_its_data_directory() {
    let mut cluster = TestCluster::start(1);
    let node = &mut cluster.nodes[0];
    fs::remove_dir_all(&node.data_dir).expect("removable");
    assert_eq!(node.wait_end(), Some(6), "{}", node.stderr());
    let expected = format!("{} was deleted, moved or unmounted while the node ran", node.data_dir.display());
    assert!(node.stderr().contains(&expected), "{}", node.stderr());
}

#[test]
fn file_size_limit_is_named() {
    let mut cluster = TestCluster::start(1);
    assert_eq!(cluster.nodes[0].stop(), Some(0));
    // Less than a segment, whether the shell counts blocks of 512 or 1,024 bytes.
    cluster.nodes[0].set_limits("ulimit -f 8000");
    cluster.nodes[0].start();
    let status = wait_for("the limit in the status", || {
        let status = run(&["status", "--servers", &cluster.servers()]).text();
        status.contains("file size limit reached").then_some(status)
    });
    assert!(status.contains("LimitFSIZE=") && !status.contains("disk full"), "{status}");
    cluster.nodes[0].wait_log("file size limit reached");
}

#[test]
fn damaged_files_are_named_with_the_way_out() {
    let mut cluster = TestCluster::start(1);
    cluster.publish("one\n");
    let node = &mut cluster.nodes[0];
    assert_eq!(node.stop(), Some(0));
    let path = |name: &str| node.data_dir.join(name);
    let fifo = |name: &str| {
        let _ = fs::rename(path(name), path("kept"));
        rustix::fs::mkfifoat(rustix::fs::CWD, path(name), rustix::fs::Mode::RWXU).expect("a new name");
    };
    let put_back = |name: &str| fs::rename(path("kept"), path(name)).expect("the kept file");
    let start = || run(&["node", "--config", node.config()]);
    let segment = "group-0/seg-0000000000000001.log";
    for name in ["identity", "hard_state", "lock", segment] {
        fifo(name);
        start().expect_code(2).expect_line("it is not a regular file");
        put_back(name);
    }

    fs::rename(path(segment), path("kept")).expect("a segment");
    let missing = start().expect_code(4);
    assert!(missing.stderr.contains("see docs/playbooks/corruption-reported.md"), "{}", missing.stderr);
    put_back(segment);
    let mut identity = fs::read(path("identity")).expect("a file");
    identity[20] ^= 1;
    fs::rename(path("identity"), path("kept")).expect("a file");
    fs::write(path("identity"), identity).expect("writable");
    start().expect_code(4).expect_line("docs/playbooks/node-lost-its-disk.md");
    put_back("identity");

    // It is only needed without DNS.
    fifo("addresses");
    cluster.nodes[0].start();
    cluster.assert_events(b"one\n");
}

/// The owner of a directory and of everything in it.
fn owners(dir: &Path) -> Vec<u32> {
    let mut owners = vec![fs::metadata(dir).expect("readable").uid()];
    for file in fs::read_dir(dir).expect("readable") {
        let path = file.expect("readable").path();
        if path.is_dir() {
            owners.extend(self::owners(&path));
        } else {
            owners.push(fs::metadata(&path).expect("readable").uid());
        }
    }
    owners
}

#[test]
fn files_belong_to_the_owner_of_the_directory() {
    const OWNER: u32 = 65_534;
    if !rustix::process::geteuid().is_root() {
        return skip(Skip::NotPermitted, "only root can give files to another user");
    }
    let mut cluster = TestCluster::start_on(1, |data_dir| chown(data_dir, Some(OWNER), None).unwrap());
    run(&["table", "put", "t", "k", "v", "--if-absent", "--servers", &cluster.servers(), "--timeout", "60s"])
        .expect_code(0);
    run(&["table", "get", "t", "k", "--servers", &cluster.servers(), "--timeout", "60s"]).expect_code(0);
    cluster.stop_and_verify();
    let node = &cluster.nodes[0];
    assert!(owners(&node.data_dir).iter().all(|owner| *owner == OWNER), "after format and use by root");

    let place = cluster.path("place");
    fs::create_dir(&place).unwrap();
    chown(&place, Some(OWNER), None).unwrap();
    let new = place.join("new/data");
    let input = node.data_dir.to_str().unwrap();
    let restore =
        ["restore", "--input", input, "--config", node.config(), "--data-dir", new.to_str().unwrap()];
    run(&restore).expect_code(0);
    assert!(owners(&place).iter().all(|owner| *owner == OWNER), "after restore into a new directory");
}

#[test]
fn service_has_started_when_the_repair_begins() {
    let mut cluster = TestCluster::start(2);
    cluster.publish("one\ntwo\n");
    cluster.stop_and_verify();
    let node = &cluster.nodes[0];
    let segment = node.data_dir.join("group-0/seg-0000000000000001.log");
    let mut bytes = fs::read(&segment).unwrap();
    let at = bytes.windows(3).position(|part| part == b"one").expect("the event");
    bytes[at] = b'X';
    fs::write(&segment, bytes).unwrap();

    let path = cluster.path("notify");
    let socket = UnixDatagram::bind(&path).unwrap();
    socket.set_read_timeout(Some(LIMIT)).unwrap();
    // The other node, which has the event, does not run.
    let mut child = kill_with_parent(&mut tercet())
        .args(["node", "--config", node.config()])
        .env("NOTIFY_SOCKET", &path)
        .spawn()
        .unwrap();
    let mut message = [0; 64];
    let received =
        socket.recv(&mut message).map(|count| String::from_utf8_lossy(&message[..count]).into_owned());
    child.kill().unwrap();
    child.wait().unwrap();
    assert_eq!(received.unwrap(), "READY=1\nSTATUS=repairing damaged log entries");
}

/// The cores that the thread `name` of a process may use.
fn cores_of(pid: u32, name: &str) -> Option<String> {
    let tasks = fs::read_dir(format!("/proc/{pid}/task")).ok()?;
    let status = |task: fs::DirEntry| fs::read_to_string(task.path().join("status")).ok();
    let found =
        tasks.flatten().filter_map(status).find(|status| status.contains(&format!("Name:\t{name}\n")))?;
    found.lines().find_map(|line| line.strip_prefix("Cpus_allowed_list:\t")).map(str::to_owned)
}

#[test]
fn threads_are_pinned_to_isolated_cores() {
    let own = sched_getaffinity(None).unwrap();
    let cores: Vec<usize> = (0..CpuSet::MAX_CPU).filter(|core| own.is_set(*core)).take(2).collect();
    let [first, isolated] = cores[..] else {
        return skip(Skip::OneCore, "the test needs two");
    };
    // The nodes inherit these cores. The kernel leaves isolated ones out in the same way.
    let mut usual = CpuSet::new();
    usual.set(first);
    sched_setaffinity(None, &usual).unwrap();
    let mut cluster = TestCluster::start_with(1, |settings| settings.threads.cores = vec![isolated]);
    let pid = cluster.nodes[0].pid();
    assert_eq!(cores_of(pid, "node"), Some(isolated.to_string()));
    assert_eq!(cores_of(pid, "reader"), Some(first.to_string()));
    // The pinned thread starts another one for the new node.
    cluster.add_node();
    assert_eq!(cores_of(pid, "peer-2"), Some(first.to_string()));
    assert_eq!(cluster.nodes[0].stop(), Some(0));
}

#[test]
fn previous_release_can_read_the_data() {
    // Release 0.6 knows version 10.
    for (version, is_possible) in [(10, true), (11, false)] {
        let cluster = TestCluster::start_with(1, |settings| settings.cluster_version_max = version);
        let row = &cluster.status()[0];
        let found = (&row["cluster_version"], &row["downgrade_possible"]);
        assert_eq!(found, (&version.into(), &is_possible.into()));
    }
}

#[test]
fn only_a_closed_terminal_stops_the_node() {
    require(&["nohup", "script", "setpriv", "setsid"]);
    let mut cluster = TestCluster::start(1);
    cluster.nodes[0].kill();
    let tercet = TERCET.join(" ");
    let config = cluster.nodes[0].config();
    let pid_file = cluster.path("pid");
    let node = format!("setpriv --pdeathsig KILL {tercet} node --config {config} > /dev/null 2>&1");
    for (has_terminal, prefix, stops) in [(true, "", true), (true, "nohup", false), (false, "", false)] {
        let line = format!("echo $$ > {}; exec {prefix} {node}", pid_file.display());
        let in_terminal = ["script", "--quiet", "--return", "--command", &line, "/dev/null"];
        let as_service = ["setsid", "sh", "-c", &line];
        let words = if has_terminal { &in_terminal[..] } else { &as_service };
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig", "KILL"]).args(words).stdin(Stdio::null()).stdout(Stdio::null());
        let mut started = command.spawn().unwrap();
        cluster.leader();
        let pid = Pid::from_raw(fs::read_to_string(&pid_file).unwrap().trim().parse().unwrap()).unwrap();
        // The shell and the kernel both send SIGHUP, so some signals arrive while the node stops.
        for _ in 0..200 {
            let _ = kill_process(pid, Signal::HUP);
            std::thread::sleep(Duration::from_millis(1));
        }
        if !stops {
            let publish = ["publish", "--servers", &cluster.servers(), "--topic", "t"];
            run_with(&publish, b"still here\n").expect_code(0);
            kill_process(pid, Signal::TERM).unwrap();
        }
        let ended = wait_for("the node stops", || started.try_wait().unwrap());
        assert_eq!(ended.code(), Some(0), "{words:?}");
    }
}
