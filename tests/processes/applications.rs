//! The order system of `tools/examples`, while its programs and the nodes are killed. Its customers repeat each request until they
//! get an answer, and the payment provider is flaky.
//!
//! `APPLICATIONS_SECONDS=600 cargo test --test processes applications -- --nocapture` runs it for longer.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::fs::{File, read_to_string};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use tercet::{Cluster, StartAt, StoredEvent, Subscriber};
use tiny_http::{Response, Server};

use crate::cluster::{LIMIT, TestCluster, unused_address, wait_for};
use crate::files::root;

const CUSTOMERS: usize = 4;
/// Number of different disturbances.
const STEPS: usize = 11;
/// A worker without an event for this long has nothing to do.
const QUIET: Duration = Duration::from_secs(20);
const PRODUCTS: [&str; 3] = ["coffee", "cups", "tea"];

/// One of the examples, in a process of its own.
struct Program {
    name: &'static str,
    argument: String,
    servers: String,
    log: PathBuf,
    child: Option<Child>,
}

impl Program {
    fn start(cluster: &TestCluster, name: &'static str, argument: &str) -> Self {
        let argument = argument.to_owned();
        let servers = cluster.servers();
        let log = cluster.path(name);
        let mut program = Self { name, argument, servers, log, child: None };
        program.restart();
        program
    }

    /// Starts it, unless it runs.
    fn restart(&mut self) {
        if self.child.as_mut().is_some_and(|child| child.try_wait().expect("a child").is_none()) {
            return;
        }
        let log = File::options().create(true).append(true).open(&self.log).expect("a writable directory");
        let mut command = Command::new(target().join("examples").join(self.name));
        command.arg(&self.argument).env("TERCET_SERVERS", &self.servers).stdin(Stdio::null()).stderr(log);
        self.child = Some(command.spawn().expect("it starts"));
    }

    fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }

    /// Sends SIGTERM, and waits until the program has ended by itself.
    fn terminate(&mut self) {
        wait_for("a program that handles SIGTERM", || {
            self.restart();
            self.handles_sigterm().then_some(())
        });
        let child = self.child.as_mut().expect("it was started");
        kill_process(Pid::from_child(child), Signal::TERM).expect("a child");
        let status = wait_for("its end", || child.try_wait().expect("a child"));
        assert!(status.success(), "{} ended with {status}", self.name);
    }

    fn handles_sigterm(&self) -> bool {
        let pid = self.child.as_ref().expect("it was started").id();
        let status = read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
        let caught = status.lines().find_map(|line| line.strip_prefix("SigCgt:"));
        let caught = caught.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()).unwrap_or(0);
        caught >> (Signal::TERM.as_raw() - 1) & 1 == 1
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        self.kill();
        if std::thread::panicking() {
            println!("{} wrote:\n{}", self.name, read_to_string(&self.log).unwrap_or_default());
        }
    }
}

/// The directory with the programs of this build.
pub fn target() -> PathBuf {
    Path::new(env!("CARGO_BIN_EXE_tercet")).parent().expect("a directory").to_owned()
}

/// `cargo test` has built the examples already, but `cargo test --test processes` hasn't.
pub fn build_examples() {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["build", "--locked", "--examples"]).current_dir(root());
    if !cfg!(debug_assertions) {
        cargo.arg("--release");
    }
    // Dependencies that use these variables would be compiled again.
    for (name, _) in std::env::vars_os() {
        if name
            .to_str()
            .is_some_and(|name| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_"))
        {
            cargo.env_remove(name);
        }
    }
    let built = cargo.output().expect("cargo starts");
    assert!(built.status.success(), "{}", String::from_utf8_lossy(&built.stderr));
}

/// A payment provider that knows each payment by its key. It is overloaded at times, and loses some of its answers.
#[derive(Default)]
struct Provider {
    /// How often it was asked to charge each order.
    requests: HashMap<String, u32>,
    /// The keys of all payments.
    keys: HashSet<String>,
    /// How often each order was charged.
    charges: HashMap<String, u32>,
}

impl Provider {
    /// Returns the status of the answer.
    fn charge(&mut self, key: &str, order: &str) -> u16 {
        let requests = self.requests.entry(order.to_owned()).or_default();
        *requests += 1;
        let number: u32 = order.rsplit('-').next().and_then(|number| number.parse().ok()).expect("a number");
        if number % 40 == 7 && *requests == 1 {
            return 503;
        }
        if number % 11 == 5 {
            return 402;
        }
        if self.keys.insert(key.to_owned()) {
            *self.charges.entry(order.to_owned()).or_default() += 1;
        }
        if number % 40 == 23 && *requests == 1 { 504 } else { 200 }
    }
}

/// Starts a provider, and returns its URL.
fn start_provider() -> (String, Arc<Mutex<Provider>>) {
    let server = Server::http("127.0.0.1:0").expect("a free port");
    let url = format!("http://{}/charges", server.server_addr());
    let provider = Arc::new(Mutex::new(Provider::default()));
    let served = Arc::clone(&provider);
    std::thread::spawn(move || {
        for mut request in server.incoming_requests() {
            let order: Value = serde_json::from_reader(request.as_reader()).expect("JSON");
            let key = request.headers().iter().find(|header| header.field.equiv("Idempotency-Key"));
            let key = key.map(|header| header.value.to_string()).expect("a key");
            let status = served.lock().expect("no panic").charge(&key, order["id"].as_str().expect("an id"));
            // The worker may have been killed.
            let _ = request.respond(Response::empty(status));
        }
    });
    (url, provider)
}

fn agent() -> ureq::Agent {
    let config = ureq::Agent::config_builder().proxy(None).timeout_global(Some(LIMIT));
    config.http_status_as_error(false).build().into()
}

/// Sends orders until the test ends, each until it is accepted. Returns their ids.
fn send_orders(url: &str, customer: usize, ends: &AtomicBool) -> Vec<String> {
    let agent = agent();
    let id = |number: usize| format!("{customer}-{number}");
    let send = |number: usize| {
        let body = json!({"id": id(number), "product": PRODUCTS[number % 3], "cents": 100 + number % 50});
        while !agent.post(url).send(&body.to_string()).is_ok_and(|answer| answer.status() == 202) {
            std::thread::sleep(Duration::from_millis(20));
        }
    };
    let mut count = 0;
    while !ends.load(Ordering::Relaxed) {
        send(count);
        if count % 9 == 8 {
            // The customer doesn't know any more whether this order was accepted.
            send(count / 2);
        }
        count += 1;
        std::thread::sleep(Duration::from_millis(50));
    }
    (0..count).map(id).collect()
}

/// Number of orders and their sum, by product.
type Totals = BTreeMap<String, (u64, u64)>;

/// The whole log.
#[derive(Default)]
struct Books {
    accepted: HashSet<String>,
    results: HashMap<String, Vec<String>>,
    paid: Totals,
    reported: Totals,
    dead_letters: Vec<String>,
    /// The topics of each order's events, and the subjects of its mails.
    steps: HashMap<String, Vec<String>>,
    mails: HashMap<String, Vec<String>>,
    /// The paid orders, and those of the invoices.
    payments: Vec<String>,
    invoices: Vec<String>,
}

impl Books {
    /// Reads until there is no event for a short time. Returns whether there was one.
    fn read_new(&mut self, events: &mut Subscriber) -> bool {
        let first = events.position();
        while let Some(event) = events.next(Duration::from_millis(100)).expect("a node") {
            self.add(&event);
        }
        events.position() != first
    }

    fn add(&mut self, event: &StoredEvent<'_>) {
        let body: Value = serde_json::from_slice(event.body).expect("JSON");
        let text = |name: &str| body[name].as_str().unwrap_or_default().to_owned();
        let id = text("id");
        let product = text("product");
        let cents = body["cents"].as_u64().expect("a sum");
        if event.topic.starts_with("orders.") {
            self.steps.entry(id.clone()).or_default().push(event.topic.to_owned());
        }
        self.payments.extend((event.topic == "orders.paid").then(|| id.clone()));
        match event.topic {
            "mails" => self.mails.entry(id).or_default().push(text("subject")),
            "invoices" => {
                self.invoices.push(id);
                assert_eq!(body["number"], self.invoices.len(), "the numbers have no gaps");
            }
            "orders.new" => drop(self.accepted.insert(id)),
            "totals" => {
                let orders = body["orders"].as_u64().expect("a number");
                let (_, key) = event.attributes().find(|(name, _)| *name == "key").expect("a row");
                self.reported.insert(String::from_utf8_lossy(key).into_owned(), (orders, cents));
            }
            "orders.paid" | "orders.declined" => {
                self.results.entry(id).or_default().push(event.topic.to_owned());
                if event.topic == "orders.paid" {
                    let (orders, sum) = self.paid.entry(product).or_default();
                    *orders += 1;
                    *sum += cents;
                }
            }
            topic => {
                let error = event.attributes().find(|(name, _)| *name == "tercet.error");
                let error = String::from_utf8_lossy(error.map_or(&[][..], |(_, error)| error));
                self.dead_letters.push(format!("{topic}: {body}: {error}"));
            }
        }
    }

    fn is_complete(&self, orders: usize) -> bool {
        self.results.len() >= orders
            && self.paid == self.reported
            && self.mails == self.steps
            && self.invoices == self.payments
    }

    fn check(&self, orders: &[String], charges: &HashMap<String, u32>) {
        assert!(self.dead_letters.is_empty(), "{:?}", self.dead_letters);
        for id in orders {
            assert!(self.accepted.contains(id), "order {id} was accepted, but is not in the log");
            let results = self.results.get(id).map_or(&[][..], Vec::as_slice);
            let charges = charges.get(id).copied().unwrap_or(0);
            let is_right = match results {
                [result] => charges == u32::from(result == "orders.paid"),
                _ => false,
            };
            assert!(is_right, "order {id} has the results {results:?} and was charged {charges} times");
        }
        assert_eq!(self.reported, self.paid, "the totals are wrong");
        for (id, steps) in &self.steps {
            assert_eq!(self.mails.get(id), Some(steps), "each step of order {id} has a mail, in order");
        }
        assert_eq!(self.invoices, self.payments, "each payment has an invoice, in order");
    }
}

/// The programs and their cluster.
struct Shop {
    cluster: TestCluster,
    web: Program,
    worker: Program,
    report: Program,
    mailers: [Program; 3],
    invoices: [Program; 2],
}

impl Shop {
    fn start(address: &str, payments: &str) -> Self {
        let cluster = TestCluster::start(3);
        Self {
            web: Program::start(&cluster, "orders_web", address),
            worker: Program::start(&cluster, "orders_worker", payments),
            report: Program::start(&cluster, "orders_report", "totals"),
            mailers: [(); 3].map(|()| Program::start(&cluster, "mailer", "")),
            invoices: [(); 2].map(|()| Program::start(&cluster, "invoices", "")),
            cluster,
        }
    }

    fn restart_programs(&mut self) {
        let copies = self.mailers.iter_mut().chain(&mut self.invoices);
        for program in copies.chain([&mut self.web, &mut self.worker, &mut self.report]) {
            program.restart();
        }
    }

    /// Kills or ends something.
    fn disturb(&mut self, step: usize) {
        match step % STEPS {
            0 => self.worker.kill(),
            1 => self.web.terminate(),
            2 => {
                let leader = self.cluster.leader();
                self.cluster.nodes[leader].kill();
                self.restart_programs();
                self.cluster.nodes[leader].start();
            }
            3 => self.worker.terminate(),
            4 => self.web.kill(),
            5 => self.report.kill(),
            6 => self.run_two_workers(),
            7 => self.report.terminate(),
            8 | 9 => {
                self.mailers[step % 3].kill();
                self.mailers[(step + 1) % 3].terminate();
                self.invoices[step % 2].kill();
            }
            _ => {
                for node in &mut self.cluster.nodes {
                    node.kill();
                }
                // All orders that the web service has accepted must be in the log.
                std::thread::sleep(Duration::from_millis(200));
                self.web.kill();
                for node in &mut self.cluster.nodes {
                    node.launch();
                }
            }
        }
        self.restart_programs();
    }

    /// A second copy stands by, and then takes over.
    fn run_two_workers(&mut self) {
        let second = Program::start(&self.cluster, self.worker.name, &self.worker.argument);
        std::thread::sleep(Duration::from_secs(1));
        std::mem::replace(&mut self.worker, second).terminate();
    }
}

/// Sends orders while the shop is disturbed. Returns the ids of those that it has accepted.
fn disturb_customers(shop: &mut Shop, url: &str) -> Vec<String> {
    let seconds = std::env::var("APPLICATIONS_SECONDS").map_or(0, |text| text.parse().expect("a number"));
    let ends = Arc::new(AtomicBool::new(false));
    let customers = (0..CUSTOMERS).map(|customer| {
        let url = url.to_owned();
        let ends = Arc::clone(&ends);
        std::thread::spawn(move || send_orders(&url, customer, &ends))
    });
    let customers: Vec<_> = customers.collect();
    let started = Instant::now();
    let mut step = 0;
    while step < STEPS || started.elapsed() < Duration::from_secs(seconds) {
        // In each later round, the worker first catches up.
        let pause = if step > 0 && step % STEPS == 0 { 5000 } else { 300 };
        std::thread::sleep(Duration::from_millis(pause));
        shop.disturb(step);
        step += 1;
    }
    ends.store(true, Ordering::Relaxed);
    wait_for("an answer for each customer", || {
        shop.restart_programs();
        customers.iter().all(JoinHandle::is_finished).then_some(())
    });
    customers.into_iter().flat_map(|customer| customer.join().expect("orders")).collect()
}

#[test]
fn orders_are_charged_once_while_programs_and_nodes_die() {
    build_examples();
    let (payments, provider) = start_provider();
    let address = unused_address();
    let mut shop = Shop::start(&address, &payments);
    let url = format!("http://{address}/orders");
    let orders = disturb_customers(&mut shop, &url);

    let client = Cluster::new(&shop.cluster.servers()).expect("addresses").with_timeout(LIMIT);
    let mut events = client.subscribe(StartAt::Earliest, "").expect("a node");
    let mut books = Books::default();
    let mut progress = Instant::now();
    while !books.is_complete(orders.len()) && progress.elapsed() < QUIET {
        shop.restart_programs();
        if books.read_new(&mut events) {
            progress = Instant::now();
        }
    }
    shop.worker.terminate();
    shop.report.terminate();
    books.read_new(&mut events);
    books.check(&orders, &provider.lock().expect("no panic").charges);
    let rows = client.table("totals").and_then(|mut totals| totals.list("")).expect("a leader");
    let rows =
        rows.into_iter().map(|row| (row.key, serde_json::from_slice::<Value>(&row.value).expect("JSON")));
    let paid = books.paid.iter().map(|(product, (orders, cents))| {
        (product.clone().into_bytes(), json!({"orders": orders, "cents": cents}))
    });
    assert_eq!(rows.collect::<Vec<_>>(), paid.collect::<Vec<_>>(), "the table has the totals");

    for id in &orders[..10] {
        wait_for("the order's state", || {
            let mut answer = agent().get(format!("{url}/{id}")).call().expect("an answer");
            let state = answer.body_mut().read_to_string().expect("a state");
            (format!("orders.{state}") == books.results[id][0]).then_some(())
        });
    }
    shop.web.terminate();
    println!("{} orders, paid: {:?}", orders.len(), books.paid);
}

#[test]
fn repeated_order_is_stored_once() {
    let cluster = TestCluster::start(1);
    let printed = ["alice", "alice", "bob"].map(|customer| {
        let mut command = Command::new(target().join("examples/order_once"));
        command.args([customer, "8e03", "2 cups"]).env("TERCET_SERVERS", cluster.servers());
        crate::cluster::spawn_program(&mut command).wait().expect_code(0).text()
    });
    assert_eq!(
        printed,
        ["stored now, at offset 1\n", "stored earlier, at offset 1\n", "stored now, at offset 2\n"]
    );
}

#[test]
fn archive_saves_its_topics() {
    let cluster = TestCluster::start(1);
    let mut publisher = Cluster::new(&cluster.servers()).and_then(|it| it.publisher("p")).expect("a leader");
    for topic in ["orders.new", "mails", "invoices"] {
        publisher.publish(tercet::Event::new(topic, topic)).expect("a leader");
    }
    let directory = cluster.path("saved");
    let mut archive = Program::start(&cluster, "archive", directory.to_str().expect("UTF-8"));
    let read = |offset| read_to_string(directory.join(offset)).unwrap_or_default();
    wait_for("the last event", || (read("3") == "invoices").then_some(()));
    archive.terminate();
    assert_eq!(["1", "2"].map(read), ["orders.new", ""]);
}

#[test]
fn page_shows_the_tested_programs() {
    let read = |path: &str| {
        let text = std::fs::read_to_string(root().join(path)).expect("a file");
        text.lines().map(str::trim).collect::<Vec<_>>().join("\n")
    };
    let programs =
        ["orders_web", "orders_worker", "orders_report", "mailer", "invoices", "order_once", "archive"];
    let programs = programs.map(|name| read(&format!("tools/examples/{name}.rs")));
    for part in read("docs/BUILD_AN_APPLICATION.md").split("```rust\n").skip(1) {
        let code = part.split("```").next().expect("the end of the code");
        assert!(programs.iter().any(|program| program.contains(code)), "no example contains this:\n{code}");
    }
}
