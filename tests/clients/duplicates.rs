//! Only the same event is a duplicate. One table of cases runs through each door.

use serde_json::{Value, json};
use tercet::{Cluster, ErrorKind};

use crate::cluster::{LIMIT, TestCluster, http_request, run_with};
use crate::driver::{Answer, Driver};
use crate::reads::doors::{Gateway, start_c};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Outcome {
    /// It is stored, or a duplicate. The log shows which.
    Accepted,
    IdReused,
    SequenceReused,
}

#[derive(Clone, Copy, Debug)]
enum Write {
    Send { topic: &'static str, amount: u32 },
    Put { expiry_ms: u32 },
}

#[derive(Clone, Copy, Debug)]
enum Request {
    /// Lines from sequence 1 on. Their texts are their numbers, except in `changed`.
    Lines {
        count: u64,
        changed: (u64, u64),
    },
    /// An event with an id.
    Order {
        customer: &'static str,
    },
    Transaction {
        writes: &'static [Write],
        input: Option<&'static str>,
    },
}

const fn lines(count: u64) -> Request {
    Request::Lines { count, changed: (0, 0) }
}

const fn transaction(writes: &'static [Write]) -> Request {
    Request::Transaction { writes, input: None }
}

const DEBIT: Write = Write::Send { topic: "debits", amount: 10 };
const CREDIT: Write = Write::Send { topic: "credits", amount: 10 };
const HOLD: Write = Write::Put { expiry_ms: 600_000 };
const ANN: Request = Request::Order { customer: "ann" };
const TRANSFER: Request = transaction(&[DEBIT, CREDIT, HOLD]);
const REQUESTED: Request = Request::Transaction { writes: &[DEBIT], input: Some("ann") };

/// The first request, the second one, and its result. No second request may store anything.
const CASES: [(Request, Request, Outcome); 11] = [
    (lines(2000), lines(2000), Outcome::Accepted),
    (lines(2000), Request::Lines { count: 2000, changed: (1500, 1500) }, Outcome::SequenceReused),
    (lines(200), Request::Lines { count: 100, changed: (1, 100) }, Outcome::SequenceReused),
    (ANN, ANN, Outcome::Accepted),
    (ANN, Request::Order { customer: "ben" }, Outcome::IdReused),
    (TRANSFER, TRANSFER, Outcome::Accepted),
    (TRANSFER, transaction(&[HOLD, CREDIT, DEBIT]), Outcome::Accepted),
    (TRANSFER, transaction(&[DEBIT, Write::Send { topic: "credits", amount: 11 }, HOLD]), Outcome::IdReused),
    (TRANSFER, transaction(&[DEBIT, CREDIT, Write::Put { expiry_ms: 900_000 }]), Outcome::IdReused),
    (REQUESTED, Request::Transaction { writes: &[CREDIT], input: Some("ann") }, Outcome::Accepted),
    (REQUESTED, Request::Transaction { writes: &[DEBIT], input: Some("ben") }, Outcome::IdReused),
];

fn to_texts(count: u64, (first, last): (u64, u64)) -> impl Iterator<Item = String> {
    (1..=count).map(
        move |line| if (first..=last).contains(&line) { format!("new-{line}") } else { line.to_string() },
    )
}

fn to_json(name: &str, writes: &[Write], input: Option<&str>) -> String {
    let events = writes.iter().map(|write| match write {
        Write::Send { topic, amount } => json!({ "send": { "topic": topic, "body": "b", "attributes": [["amount", { "text": amount.to_string() }]] } }),
        Write::Put { expiry_ms } => json!({ "put": { "table": "holds", "key": name, "value": "v", "expire": format!("{expiry_ms}ms") } }),
    });
    let mut transaction = json!({ "id": name, "events": Value::from_iter(events) });
    input.inspect(|input| transaction["input"] = (*input).into());
    transaction.to_string()
}

enum Door {
    Library(Driver),
    Command(String),
    Http(Gateway),
}

impl Door {
    /// `name` is the producer or the id.
    fn request(&mut self, name: &str, request: Request) -> Outcome {
        match self {
            Self::Library(driver) => call_library(driver, name, request),
            Self::Command(servers) => run_command(servers, name, request),
            Self::Http(web) => post(web, name, request),
        }
    }
}

fn call_library(driver: &mut Driver, name: &str, request: Request) -> Outcome {
    let commands = match request {
        Request::Lines { count, changed } => {
            let sends = to_texts(count, changed).map(|text| format!("send lines {text} 0 0"));
            let opening = [format!("publisher {name}"), "set_next_sequence 1".to_owned()];
            opening.into_iter().chain(sends).chain(["flush".to_owned()]).collect()
        }
        Request::Order { customer } => {
            vec![format!("publisher {name}"), format!("publish carts {customer} 0 0 tercet.id {name}")]
        }
        Request::Transaction { writes, input } => {
            let writes = writes.iter().map(|write| match write {
                Write::Send { topic, amount } => format!("tx_send {topic} b 0 0 amount {amount}"),
                Write::Put { expiry_ms } => format!("tx_put holds {name} v {expiry_ms}"),
            });
            let new = format!("tx_new {name} {}", input.unwrap_or_default()).trim().to_owned();
            [new].into_iter().chain(writes).chain(["tx_commit".to_owned()]).collect()
        }
    };
    for command in commands {
        match driver.call_raw(&command, "") {
            Answer::Ok(_) => {}
            Answer::Error(kind, _) if kind == ErrorKind::IdReused as u8 => return Outcome::IdReused,
            Answer::Error(kind, _) if kind == ErrorKind::SequenceReused as u8 => {
                return Outcome::SequenceReused;
            }
            answer => panic!("{command}: {answer:?}"),
        }
    }
    Outcome::Accepted
}

fn run_command(servers: &str, name: &str, request: Request) -> Outcome {
    let (arguments, input) = match request {
        Request::Lines { count, changed } => (
            vec!["publish", "--topic", "lines", "--producer", name],
            Vec::from_iter(to_texts(count, changed)).join("\n"),
        ),
        Request::Order { customer } => (
            vec!["publish", "--topic", "carts", "--id", "id"],
            json!({ "id": name, "customer": customer }).to_string(),
        ),
        Request::Transaction { writes, input } => (vec!["transaction"], to_json(name, writes, input)),
    };
    let output = run_with(&[&arguments[..], &["--servers", servers]].concat(), input.as_bytes());
    match output.code {
        Some(0) => Outcome::Accepted,
        Some(2) if output.stderr.contains("belongs to another event") => Outcome::IdReused,
        Some(2) if output.stderr.contains("--first-sequence next") => Outcome::SequenceReused,
        _ => panic!("{output:?}"),
    }
}

fn post(web: &Gateway, name: &str, request: Request) -> Outcome {
    let (path, header, body) = match request {
        Request::Lines { count, changed } => {
            let path = format!("events?topic=lines&lines=true&producer={name}&sequence=1");
            (path, String::new(), Vec::from_iter(to_texts(count, changed)).join("\n"))
        }
        Request::Order { customer } => {
            ("events?topic=carts".to_owned(), format!("Idempotency-Key: {name}\r\n"), customer.to_owned())
        }
        Request::Transaction { writes, input } => {
            ("transactions".to_owned(), String::new(), to_json(name, writes, input))
        }
    };
    let server = web.address.parse().expect("an address");
    match http_request(server, &format!("POST /v1/{path}"), &header, &body).expect("an answer") {
        (200, _) => Outcome::Accepted,
        (422, _) => Outcome::IdReused,
        (409, text) if text.contains("its next sequence is") => Outcome::SequenceReused,
        answer => panic!("{answer:?}"),
    }
}

#[test]
fn each_door_accepts_only_the_same_event() {
    let cluster = TestCluster::start_with(1, |settings| {
        settings.log.retention_bytes = Some(8 << 20);
        settings.log.retention_slack_bytes = Some(0);
    });
    let servers = cluster.servers();
    let client = Cluster::new(&servers).expect("an address").with_timeout(LIMIT);
    let library = |start| Door::Library(Driver::connect(start, &servers));
    let mut doors = [
        ("rust", library(crate::start_rust)),
        ("c", library(start_c)),
        ("cpp", library(crate::cpp::start)),
        ("python", library(crate::python::start)),
        ("command", Door::Command(servers.clone())),
        ("http", Door::Http(Gateway::start("web", &cluster))),
    ];
    let mut run_cases = |is_first: bool| {
        for (door_name, door) in &mut doors {
            for (number, (first, second, expected)) in CASES.into_iter().enumerate() {
                let (request, expected) =
                    if is_first { (first, Outcome::Accepted) } else { (second, expected) };
                assert_eq!(
                    door.request(&format!("{door_name}-{number}"), request),
                    expected,
                    "{door_name}: {request:?}"
                );
            }
        }
        client.last_offset().expect("a leader").expect("events")
    };
    let stored = run_cases(true);
    assert_eq!(stored, 6 * (4200 + 2 + 4 * 3 + 2));
    assert_eq!(run_cases(false), stored);

    // These orders fill their topic's ids, and make retention delete all first requests.
    let orders =
        String::from_iter((0..160_000).map(|id| format!("{{\"id\":{id},\"text\":\"{:100}\"}}\n", "")));
    run_with(&["publish", "--servers", &servers, "--topic", "orders", "--id", "id"], orders.as_bytes())
        .expect_code(0);
    cluster.wait_unreadable("credits", stored - 10);
    assert_eq!(run_cases(false), stored + 160_000);
}
