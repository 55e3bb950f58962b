//! One cluster runs the order book in Rust inside a node, and in C++ beside two nodes.

use std::path::Path;

use rustix::process::Signal;
use tercet::base::prng::Prng;
use tercet::settings::ServiceCommand;
use tercet::{Cluster, Error, Event, Node, ServiceTest, Settings};

use crate::cluster::{LIMIT, TestCluster, run, signal_pid, wait_for};

#[path = "../../../tools/examples/book.rs"]
#[expect(dead_code, reason = "the example has a program too")]
mod example;

const ROUNDS: usize = 6;

fn draw_request(prng: &mut Prng) -> String {
    match prng.below(8) {
        0 => format!("cancel {}", prng.below(300)),
        1 => ["hold", "buy +1 at 5", "sell 0 at 1", "buy 1 at 4294967296"][prng.below(4) as usize].to_owned(),
        side => format!(
            "{} {} at {}",
            ["buy", "sell"][side as usize % 2],
            prng.between(1, 9),
            prng.between(95, 105)
        ),
    }
}

fn start_in_rust(settings: &Settings) -> Node {
    let start = || Node::builder(settings.clone()).service("book", example::Book::default).start().ok();
    wait_for("a free port", start)
}

pub fn trade_through_kills(book: &Path, libraries: &Path) {
    // The script writes the process id beside the node's directory.
    let script = format!("echo $$ > \"$0.pid\"; LD_LIBRARY_PATH={libraries:?} exec {book:?}");
    let mut nodes = TestCluster::start_with(3, |settings| {
        let command =
            ["sh", "-c", &script, settings.data_dir.to_str().expect("UTF-8")].map(str::to_owned).to_vec();
        settings.services = vec![ServiceCommand { name: "book".to_owned(), command }];
    });
    nodes.nodes[0].kill();
    let mut settings = Settings::from_file(&nodes.nodes[0].config).expect("valid settings");
    settings.services.clear();
    let mut in_rust = start_in_rust(&settings);

    let servers = nodes.servers();
    let client = Cluster::new(&servers).expect("addresses").with_timeout(LIMIT);
    let check = || {
        wait_for("equal states", || {
            (run(&["status", "--check-service", "--servers", &servers]).code == Some(0)).then_some(())
        })
    };
    check();
    let mut caller = client.publisher("gw").and_then(|it| it.into_caller("book")).expect("a leader");
    let mut sessions = client.table("sessions").expect("a leader");
    let mut prng = Prng::new(1);
    for round in 0..ROUNDS {
        sessions.put("gw", "").expect("a leader");
        for _ in 0..40 {
            let result = caller.call(Event::new("orders", &draw_request(&mut prng)));
            std::assert_matches!(result, Ok(_) | Err(Error::Rejected { .. }));
        }
        let pid = std::fs::read_to_string(nodes.nodes[1 + round % 2].data_dir.with_extension("pid"))
            .expect("a child");
        signal_pid(pid.trim().parse().expect("a number"), Signal::KILL);
        match round % 3 {
            0 => {
                drop(in_rust);
                in_rust = start_in_rust(&settings);
            }
            at => {
                nodes.nodes[at].kill();
                nodes.nodes[at].start();
            }
        }
        check();
        if round % 2 == 0 {
            run(&["service", "snapshot", "--servers", &servers]).expect_code(0);
        } else if round + 1 < ROUNDS {
            sessions.delete("gw").expect("a leader");
        }
    }

    let mut replayed =
        ServiceTest::replay("book", example::Book::default, &client, ..).expect("the same outputs");
    let best = replayed.query("");
    assert!(!best.is_empty());
    for at in 0..3 {
        let mut service = Cluster::new(&nodes.server(at))
            .and_then(|it| it.with_timeout(LIMIT).service("book"))
            .expect("a name");
        assert_eq!(service.query("", None).expect("an answer"), best);
    }
}
