//! The programs of `docs/C_AND_CPP.md` and `tools/examples/c` can be built as the page says, and do what it says.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use rustix::process::Signal;
use tercet::{Cluster, Event, StartAt};

use crate::cluster::{LIMIT, TestCluster, spawn_program, unused_address};
use crate::files::{code_block, root};
use crate::install::{build, cargo_settings, installed};
use crate::ledger::LedgerNode;
use crate::polling::{PAGE, check_fills};

fn block(name: &str) -> String {
    code_block("docs/C_AND_CPP.md", name)
}

/// Builds a program of the page, or a file that the page links to.
fn compile(installed: &Path, dir: &Path, file: &str) -> PathBuf {
    let example = root().join("tools/examples/c").join(file);
    let text = if example.exists() { fs::read_to_string(example).expect("a text file") } else { block(file) };
    compile_text(installed, dir, file, &text)
}

/// Builds a program with pkg-config.
fn compile_text(installed: &Path, dir: &Path, file: &str, text: &str) -> PathBuf {
    fs::write(dir.join(file), text).expect("a writable directory");
    let mut config = Command::new("pkg-config");
    config.args(["--cflags", "--libs", "tercet"]).env("PKG_CONFIG_PATH", installed.join("lib/pkgconfig"));
    let flags = build(&mut config);
    let (compiler, standard) = if file.ends_with(".c") { ("cc", "-std=c99") } else { ("c++", "-std=c++17") };
    let program = dir.join(file.replace('.', "-"));
    let mut command = Command::new(compiler);
    command.args([standard, "-Wall", "-Wextra", "-Wpedantic", "-Werror", "-D_POSIX_C_SOURCE=200809L"]);
    build(command.arg(dir.join(file)).arg("-o").arg(&program).args(flags.split_whitespace()));
    program
}

fn command(installed: &Path, program: &Path, cluster: &TestCluster) -> Command {
    let mut command = Command::new(program);
    command.env("LD_LIBRARY_PATH", installed.join("lib")).env("TERCET_SERVERS", cluster.servers());
    command
}

#[track_caller]
fn check_first_program(mut command: Command, offset: usize) {
    let output = command.output().expect("it starts");
    let expected: String = (1..=offset).map(|offset| format!("{offset}: 1.0842\n")).collect();
    assert_eq!(String::from_utf8_lossy(&output.stdout), expected);
    assert!(output.status.success() && output.stderr.is_empty(), "{output:?}");
}

#[test]
fn first_program_can_be_built_after_installation() {
    let installed = installed();
    let cluster = TestCluster::start(1);
    let dir = tempfile::tempdir().expect("a temporary directory");
    let dir = dir.path();
    check_first_program(command(installed, &compile(installed, dir, "rates.cpp"), &cluster), 1);

    let project = block("CMakeLists.txt");
    fs::write(dir.join("CMakeLists.txt"), &project).expect("a writable directory");
    let prefix = format!("-DCMAKE_PREFIX_PATH={}", installed.display());
    build(Command::new("cmake").arg("-S").arg(dir).arg("-B").arg(dir.join("found")).arg(prefix));
    build(Command::new("cmake").arg("--build").arg(dir.join("found")));
    check_first_program(command(Path::new(""), &dir.join("found/rates"), &cluster), 2);
}

/// `.ci/deep` runs this module, because it compiles the client again.
mod deep {
    use super::{
        Command, Path, TestCluster, block, build, cargo_settings, check_first_program, command, fs, root,
    };

    #[test]
    fn first_program_can_be_built_with_fetch_content() {
        crate::needs::require(&["c++", "cmake"]);
        let cluster = TestCluster::start(1);
        let dir = tempfile::tempdir().expect("a temporary directory");
        let dir = dir.path();
        let project = block("CMakeLists.txt");
        let fetched = project.replace("find_package(tercet 0.3 REQUIRED)\n", &block("FetchContent"));
        assert_ne!(project, fetched);
        fs::write(dir.join("CMakeLists.txt"), fetched).expect("a writable directory");
        fs::write(dir.join("rates.cpp"), block("rates.cpp")).expect("a writable directory");
        // Instead of cloning the repository.
        let source = format!("-DFETCHCONTENT_SOURCE_DIR_TERCET={}", root().display());
        let mut configure = Command::new("cmake");
        configure.arg("-S").arg(dir).arg("-B").arg(dir.join("fetched")).arg(source).args(cargo_settings());
        build(&mut configure);
        build(Command::new("cmake").arg("--build").arg(dir.join("fetched")));
        check_first_program(command(Path::new(""), &dir.join("fetched/rates"), &cluster), 1);
    }
}

/// Waits for the next event of a topic.
fn wait_event(cluster: &Cluster, topic: &str, body: &str) {
    let mut subscriber = cluster.subscribe(StartAt::Earliest, topic).expect("a node");
    loop {
        let event = subscriber.next(LIMIT).expect("a node").expect("the program publishes it");
        if event.body == body.as_bytes() {
            return;
        }
    }
}

#[test]
fn consumers_work_until_sigterm() {
    let installed = installed();
    let nodes = TestCluster::start(1);
    let dir = tempfile::tempdir().expect("a temporary directory");
    let client = Cluster::new(&nodes.servers()).expect("addresses");
    let mut publisher = client.publisher("rates").expect("a leader");
    for (number, file) in ["alarms.cpp", "alarms.c", "service.cpp"].into_iter().enumerate() {
        let program = compile(installed, dir.path(), file);
        let running = spawn_program(&mut command(installed, &program, &nodes));
        if file.ends_with(".cpp") {
            // As text, this rate would be above the programs' limit.
            publisher.publish(Event::new("rates.EURUSD", "1.0800")).expect("a leader");
        }
        let rate = format!("1.0{}", 90 + number);
        publisher.publish(Event::new("rates.EURUSD", &rate)).expect("a leader");
        wait_event(&client, "alarms", &rate);
        running.signal(Signal::TERM);
        running.wait().expect_code(0);
    }
    let mut alarms = client.subscribe(StartAt::Earliest, "alarms").expect("a node");
    for expected in ["1.090", "1.091", "1.092"] {
        assert_eq!(alarms.next(LIMIT).expect("a node").expect("an alarm").body, expected.as_bytes());
    }
}

#[test]
fn one_thread_serves_all_clients() {
    let installed = installed();
    let nodes = TestCluster::start(1);
    let dir = tempfile::tempdir().expect("a temporary directory");
    let client = Cluster::new(&nodes.servers()).expect("addresses");
    let program = compile(installed, dir.path(), "gateway.cpp");
    let mut publisher = client.publisher("p").expect("a leader");
    publisher.publish(Event::new("orders", "first")).expect("a leader");
    let running = spawn_program(&mut command(installed, &program, &nodes));
    wait_event(&client, "receipts", "first");
    for number in 0..1000 {
        publisher.send(Event::new("rates.EURUSD", &number.to_string())).expect("a leader");
        publisher.send(Event::new("orders", &number.to_string())).expect("a leader");
    }
    wait_event(&client, "seen", "999");
    wait_event(&client, "receipts", "999");
    let threads = fs::read_dir(format!("/proc/{}/task", running.pid())).expect("a process").count();
    assert_eq!(threads, 1);
}

#[test]
fn polling_client_works_without_threads() {
    let installed = installed();
    let nodes = TestCluster::start(1);
    let dir = tempfile::tempdir().expect("a temporary directory");
    let program = compile_text(installed, dir.path(), "polling.cpp", &code_block(PAGE, "polling.cpp"));
    assert_eq!(check_fills(command(installed, &program, &nodes), &nodes), 1);
}

#[test]
fn repeated_transfer_counts_once() {
    let installed = installed();
    let node = LedgerNode::start();
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut program = Command::new(compile(installed, dir.path(), "transfer.cpp"));
    program.env("LD_LIBRARY_PATH", installed.join("lib")).env("TERCET_SERVERS", &node.servers);
    for expected in ["20\n-20\n", "already stored\n20\n-20\n"] {
        assert_eq!(spawn_program(&mut program).wait().expect_code(0).text(), expected);
    }
}

#[test]
fn callers_print_their_replies() {
    let installed = installed();
    let node = LedgerNode::start();
    let dir = tempfile::tempdir().expect("a temporary directory");
    for (file, expected) in [("teller.cpp", "-20\n-21\n-23\n"), ("teller.c", "-30\n")] {
        let mut program = Command::new(compile(installed, dir.path(), file));
        program.env("LD_LIBRARY_PATH", installed.join("lib")).env("TERCET_SERVERS", &node.servers);
        assert_eq!(spawn_program(&mut program).wait().expect_code(0).text(), expected);
    }
}

#[test]
fn c_program_refuses_another_cluster() {
    let installed = installed();
    let mut nodes = TestCluster::start(1);
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut program = command(installed, &compile(installed, dir.path(), "account.c"), &nodes);
    program.env("TERCET_SERVERS", format!("{}@{}", nodes.id(), nodes.servers()));
    assert_eq!(spawn_program(&mut program).wait().expect_code(0).text(), "stored\n");
    nodes.format_again();
    let refused = spawn_program(&mut program).wait().expect_code(1);
    assert!(refused.stderr.contains("another cluster"), "{}", refused.stderr);
}

#[test]
fn programs_with_tables_work() {
    let installed = installed();
    let nodes = TestCluster::start(1);
    let dir = tempfile::tempdir().expect("a temporary directory");
    let start = |file| spawn_program(&mut command(installed, &compile(installed, dir.path(), file), &nodes));
    assert_eq!(start("prices.cpp").wait().expect_code(0).text(), "EURUSD 1.0843\n");
    assert_eq!(start("price.c").wait().expect_code(0).text(), "1.0843\n");
    assert!(start("account.cpp").wait().expect_code(0).text().starts_with("stored at offset "));
    assert_eq!(start("account.c").wait().expect_code(0).text(), "already stored\n");
    assert!(
        start("time.cpp").wait().expect_code(0).text().starts_with("cancelled in time\nwriting with token ")
    );
    let client = Cluster::new(&nodes.servers()).expect("addresses");
    let _running = start("risk.cpp");
    let mut publisher = client.publisher("desk").expect("a leader");
    for quantity in ["700", "400", "-50"] {
        publisher
            .publish(Event::new("orders", quantity).with_attributes(&[("key", b"alice")]))
            .expect("a leader");
    }
    wait_event(&client, "positions", "650");
}

/// Node 1 runs the book in Rust, and the others run it in C++. Each node and each child is killed in turn.
#[test]
fn books_in_rust_and_cpp_agree() {
    let installed = installed();
    let dir = tempfile::tempdir().expect("a temporary directory");
    let book = compile(installed, dir.path(), "book.cpp");
    crate::c_and_cpp::book::trade_through_kills(&book, &installed.join("lib"));
}

#[test]
fn mistakes_become_errors() {
    let installed = installed();
    let nodes = TestCluster::start(1);
    let dir = tempfile::tempdir().expect("a temporary directory");
    let program = compile_text(installed, dir.path(), "edges.cpp", include_str!("edges.cpp"));
    let mut command = command(installed, &program, &nodes);
    let ledger = LedgerNode::start();
    let output =
        command.args([&nodes.servers(), &unused_address(), &ledger.servers]).output().expect("it starts");
    assert!(output.status.success() && output.stderr.is_empty(), "{output:?}");
}

/// Runs a program that publishes a line after `prepare`.
fn publish_at_exit(mut program: Command, line: &str, reads_stderr: bool, prepare: impl FnOnce()) -> Output {
    program.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = program.spawn().expect("it starts");
    BufReader::new(child.stdout.take().expect("a pipe")).read_line(&mut String::new()).expect("it is ready");
    prepare();
    if !reads_stderr {
        drop(child.stderr.take());
    }
    child.stdin.take().expect("a pipe").write_all(line.as_bytes()).expect("it reads");
    child.wait_with_output().expect("it ends")
}

#[test]
fn global_publisher_delivers_its_events() {
    let installed = installed();
    let dir = tempfile::tempdir().expect("a temporary directory");
    let shared = compile_text(installed, dir.path(), "global.cpp", include_str!("global.cpp"));
    let fixed = dir.path().join("static");
    let mut compiler = Command::new("c++");
    compiler.args(["-std=c++17", "-static", "-w", "-o"]).arg(&fixed).arg(dir.path().join("global.cpp"));
    build(compiler.arg("-I").arg(installed.join("include")).arg(installed.join("lib/libtercet.a")));
    for program in [shared, fixed] {
        let mut nodes = TestCluster::start(1);
        let start = || command(installed, &program, &nodes);
        let output = publish_at_exit(start(), "kept", true, || {});
        assert!(output.status.success() && output.stderr.is_empty(), "{output:?}");
        wait_event(&Cluster::new(&nodes.servers()).expect("addresses"), "t", "kept");
        for reads_stderr in [true, false] {
            let program = command(installed, &program, &nodes);
            let output = publish_at_exit(program, "lost", reads_stderr, || nodes.nodes[0].kill());
            let text = String::from_utf8_lossy(&output.stderr);
            assert!(
                output.status.success() && text.contains("event 2 was not") == reads_stderr,
                "{output:?}"
            );
            nodes.nodes[0].start();
        }
    }
}
