//! The drill of `docs/playbooks/second-site.md`, with the commands of that page: the first site is killed under load, the second one
//! takes over, and the cluster goes back. The nodes run the service of the example `ledger`.
//!
//! Each machine has the layout of the Debian package: the data directory is a mount point, a service user runs the node, and root
//! runs the commands. This test stands in for systemd, and starts the node with the settings file that the unit names.
//!
//! `DRILL_MIB=1024 cargo test --release --test processes second_site -- --nocapture` prints the times for a larger log.

use std::fs::{self, File};
use std::os::unix::fs::{PermissionsExt, chown};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use tercet::{Cluster, Event, StartAt};

use crate::applications::{build_examples, target};
use crate::cluster::{
    CommandOutput, DISK_STALL_LIMIT_S, LIMIT, MISSED_HEARTBEATS, TERCET, spawn_program, tercet,
    unused_address, wait_for,
};
use crate::files::root;

const FIRST: [usize; 3] = [1, 2, 3];
const SECOND: [usize; 3] = [4, 5, 6];
const ACCOUNTS: u64 = 10;
const SERVICE_USER: u32 = 10_001;

/// It is killed when it is dropped.
struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

struct Drill {
    /// The index is the id.
    nodes: [Option<Process>; 7],
    /// For clients and for peers.
    addresses: [[String; 2]; 7],
    dir: tempfile::TempDir,
}

impl Drill {
    /// `None`: this user may not mount.
    fn install() -> Option<Self> {
        let addresses = std::array::from_fn(|_| [unused_address(), unused_address()]);
        let drill =
            Self { nodes: Default::default(), addresses, dir: tempfile::tempdir().expect("a directory") };
        fs::set_permissions(drill.dir.path(), fs::Permissions::from_mode(0o755)).expect("its owner");
        // The service user may have no access to the build directory.
        fs::copy(target().join("examples/ledger"), drill.dir.path().join("ledger")).expect("the example");
        for id in FIRST.into_iter().chain(SECOND) {
            let data = drill.path("data", id);
            fs::create_dir(drill.path("etc", id)).expect("a new directory");
            fs::create_dir_all(data.join("lost+found")).expect("a new directory");
            chown(&data, Some(SERVICE_USER), Some(SERVICE_USER)).ok()?;
            let mount = Command::new("mount").arg("--bind").args([&data, &data]).status();
            mount.ok().filter(|status| status.success())?;
        }
        Some(drill)
    }

    fn path(&self, name: &str, id: usize) -> PathBuf {
        self.dir.path().join(format!("{name}-{id}"))
    }

    fn servers(&self, ids: [usize; 3]) -> String {
        ids.map(|id| &self.addresses[id][0][..]).join(",")
    }

    fn client(&self, ids: [usize; 3]) -> Cluster {
        Cluster::new(&self.servers(ids)).expect("addresses")
    }

    fn write_settings(&self, id: usize, file: &str, listed: &[usize]) {
        let mut text = format!(
            "cluster = 'drill'\nnode_id = {id}\ndata_dir = {:?}\n[election]\nmissed_heartbeats = {MISSED_HEARTBEATS}\n\
             disk_stall_limit = '{DISK_STALL_LIMIT_S}s'\n",
            self.path("data", id)
        );
        for (id, [client, peer]) in listed.iter().map(|id| (id, &self.addresses[*id])) {
            text += &format!("[[nodes]]\nid = {id}\nclient = '{client}'\npeer = '{peer}'\n");
        }
        fs::write(self.path("etc", id).join(file), text).expect("a file");
    }

    fn start(&mut self, id: usize) {
        let log = File::options().create(true).append(true).open(self.path("log", id)).expect("a file");
        let unit = fs::read_to_string(root().join("tools/packages/tercet.service")).expect("the unit");
        let settings =
            unit.lines().find_map(|line| line.strip_prefix("ExecStart=/usr/bin/tercet node --config "));
        let mut ledger = Command::new(self.dir.path().join("ledger"));
        ledger.args(["node", &self.place_on_machine(settings.expect("a command"), id)]);
        let child = ledger.uid(SERVICE_USER).gid(SERVICE_USER).stderr(log).spawn();
        self.nodes[id] = Some(Process(child.expect("it starts")));
    }

    fn place_on_machine(&self, path: &str, id: usize) -> String {
        let [data, etc] = ["data", "etc"].map(|name| self.path(name, id).display().to_string());
        path.replace("/var/lib/tercet", &data).replace("/etc/tercet", &etc)
    }

    fn follow_block(&mut self, start: &str, id: usize) {
        for command in find_commands(start) {
            match command.as_str() {
                "systemctl stop tercet" => self.nodes[id] = None,
                "systemctl start tercet" => self.start(id),
                command => drop(self.follow(command, id, SECOND, 0)),
            }
        }
    }

    /// Runs the playbook's command that begins with `start`, for node `id`. `number` replaces an index or an offset.
    fn follow(&self, start: &str, id: usize, voters: [usize; 3], number: u64) -> CommandOutput {
        let line = &find_commands(start)[0];
        let words = line.split(' ').map(|word| match word {
            "tercet" => TERCET[0].to_owned(),
            "1" | "4" if line.starts_with("tercet") => id.to_string(),
            "6278" | "400001" => number.to_string(),
            "far-1:9001" => self.addresses[id][0].clone(),
            "far-1:9101" => self.addresses[id][1].clone(),
            _ => self.place_on_machine(word, id),
        });
        let mut shell = Command::new("sh");
        shell.args(["-ec", &words.collect::<Vec<_>>().join(" ")]).current_dir(self.dir.path());
        spawn_program(shell.env("TERCET_SERVERS", self.servers(voters))).wait().expect_code(0)
    }

    fn add_standbys(&mut self, standbys: [usize; 3], voters: [usize; 3]) {
        for id in standbys {
            self.write_settings(id, "cluster.toml", &[&voters[..], &[id]].concat());
            self.write_settings(id, "second-site.toml", &standbys);
            self.follow("tercet format --join", id, voters, 0);
            self.start(id);
            self.follow("tercet member add", id, voters, 0);
        }
    }

    /// Returns the last offset of the new cluster.
    fn take_over(&mut self) -> u64 {
        let number_after = |text: &str, words: &str| -> u64 {
            let (_, rest) = text.split_once(words).expect("these words");
            rest.split_whitespace().next().and_then(|number| number.parse().ok()).expect("a number")
        };
        let lasts = SECOND.map(|id| {
            self.follow_block("systemctl stop", id);
            number_after(&self.follow("tercet log verify", id, SECOND, 0).text(), "last: index ")
        });
        let lowest = lasts.into_iter().min().expect("three nodes");
        let printed = SECOND.map(|id| self.follow("tercet restore", id, SECOND, lowest).text());
        let clusters = printed.each_ref().map(|text| text.split_once("new cluster").expect("an id").1);
        assert!(clusters.iter().all(|cluster| *cluster == clusters[0]), "{printed:?}");
        SECOND.into_iter().for_each(|id| self.follow_block("cp --backup", id));
        number_after(&printed[0], "up to offset ")
    }

    fn go_back(&mut self, last_offset: u64) {
        // The takeover may have lost nothing. So the export begins one event earlier, which the node with the newest log must have.
        let exports = FIRST.map(|id| {
            self.follow_block("systemctl stop", id);
            self.follow("tercet log export", id, SECOND, last_offset);
            fs::read_to_string(self.dir.path().join("lost.ndjson")).expect("the export")
        });
        assert!(
            exports.iter().any(|lines| lines.contains(&format!("\"offset\":{last_offset},"))),
            "{exports:?}"
        );
        self.add_standbys(FIRST, SECOND);
        FIRST.into_iter().for_each(|id| drop(self.follow("tercet member promote", id, SECOND, 0)));
        for id in SECOND {
            self.follow("tercet member remove", id, FIRST, 0);
            self.follow("tercet member add", id, FIRST, 0);
        }
        let members = self.client(FIRST).members().expect("a leader").members;
        let roles: Vec<_> = members.iter().map(|member| (member.is_voter, member.is_standby)).collect();
        assert_eq!(roles, [[(true, false); 3], [(false, true); 3]].concat());
    }

    /// The orders that the Kafka group has not read yet. It commits them.
    fn read_in_group(&self, ids: [usize; 3]) -> Vec<String> {
        let address = unused_address();
        let log = self.dir.path().join("gateway");
        let mut gateway = tercet();
        gateway.args(["kafka", "--servers", &self.servers(ids), "--listen", &address]);
        let _gateway =
            Process(gateway.stderr(File::create(&log).expect("a file")).spawn().expect("it starts"));
        wait_for("a gateway", || fs::read_to_string(&log).ok().filter(|log| log.contains("kafka is ready")));
        let options = "-F /dev/null -G audit -X auto.offset.reset=earliest -e transfers".split(' ');
        let read = spawn_program(Command::new("kcat").args(["-b", &address]).args(options)).wait();
        read.expect_code(0).text().lines().map(str::to_owned).collect()
    }
}

/// The lines of the playbook from the one that begins with `start` to the end of its code block.
fn find_commands(start: &str) -> Vec<String> {
    let page = fs::read_to_string(root().join("docs/playbooks/second-site.md")).expect("the page");
    let lines = page.lines().map(|line| line.trim().trim_start_matches("$ "));
    let block = lines.skip_while(|line| !line.starts_with(start)).take_while(|line| *line != "```");
    let commands = Vec::from_iter(block.map(str::to_owned));
    assert!(!commands.is_empty(), "the playbook has no command `{start}`");
    commands
}

impl Drop for Drill {
    fn drop(&mut self) {
        let read = |path: &Path| fs::read_to_string(path).unwrap_or_default();
        for id in (1..=6).filter(|_| std::thread::panicking()) {
            println!("node {id}:\n{}", read(&self.path("log", id)));
        }
        for id in FIRST.into_iter().chain(SECOND) {
            let _ = Command::new("umount").arg("-l").arg(self.path("data", id)).output();
        }
    }
}

/// The order with this number moves that amount.
fn describe_order(number: u64) -> String {
    format!("a{} shop {number}", number % ACCOUNTS)
}

/// Continues after the last order that the cluster has.
fn send_orders(client: &Cluster, mut has_more: impl FnMut(u64) -> bool) -> Result<(), tercet::Error> {
    let mut shop = client.publisher("shop")?;
    while has_more(shop.next_sequence()) {
        let order = describe_order(shop.next_sequence());
        shop.send(Event::new("transfers", &order).with_attributes(&[("key", &order.as_bytes()[..2])]))?;
        std::thread::sleep(Duration::from_micros(500));
    }
    shop.flush()
}

/// A worker of a shared consumer. It charges each order, and counts those of each account in a table.
fn charge_orders(client: &Cluster, is_stopped: &AtomicBool) -> Result<(), tercet::Error> {
    let mut worker = client.table("counts")?.shared_consumer("charge", StartAt::Earliest, &["transfers"])?;
    let waker = worker.waker();
    std::thread::scope(|scope| {
        scope.spawn(move || {
            while !is_stopped.load(Ordering::Relaxed) {
                std::thread::sleep(Duration::from_millis(10));
            }
            waker.wake()
        });
        worker.run(|order, outputs| {
            let account = &order.body[..2];
            let count = outputs.get("counts", account)?.map_or(0, |count| count.len());
            outputs.put("counts", account, vec![b'|'; count + 1])?;
            Ok(outputs.send(Event::new("charged", order.body))?)
        })
    })
}

/// Runs two workers during `work`. They fail if their cluster is lost.
fn with_workers<T>(client: &Cluster, work: impl FnOnce() -> T) -> T {
    struct Stop<'a>(&'a AtomicBool);
    impl Drop for Stop<'_> {
        fn drop(&mut self) {
            self.0.store(true, Ordering::Relaxed);
        }
    }
    let is_stopped = AtomicBool::new(false);
    std::thread::scope(|scope| {
        (0..2).for_each(|_| drop(scope.spawn(|| charge_orders(client, &is_stopped))));
        let _stop = Stop(&is_stopped);
        work()
    })
}

fn read(client: &Cluster, topic: &str) -> Vec<String> {
    let mut subscriber = client.subscribe(StartAt::Earliest, topic).expect("a node");
    subscriber.end_before(client.last_offset().expect("a leader").unwrap_or(0) + 1);
    let mut next =
        || Some(String::from_utf8_lossy(subscriber.next(LIMIT).expect("a node")?.body).into_owned());
    std::iter::from_fn(&mut next).collect()
}

/// Sends 100 more orders, and checks that each order has all its effects once. Returns all orders.
fn check_orders(client: &Cluster) -> Vec<String> {
    let mut end = None;
    send_orders(client, |next| next < *end.get_or_insert(next + 100)).expect("a leader");
    let count = end.expect("a sequence") - 1;
    let orders: Vec<String> = (1..=count).map(describe_order).collect();
    assert_eq!(read(client, "transfers"), orders);
    let mut charged =
        wait_for("all charges", || Some(read(client, "charged")).filter(|all| all.len() >= orders.len()));
    charged.sort_by_key(|order| order[8..].parse::<u64>().expect("a number"));
    assert_eq!(charged, orders);
    let mut counts = client.table("counts").expect("a name");
    let counted =
        (0..ACCOUNTS).map(|account| counts.get(format!("a{account}")).expect("a leader").expect("a row"));
    assert_eq!(counted.map(|row| row.value.len()).sum::<usize>(), orders.len());
    let balances = wait_for("all balances", || {
        Some(read(client, "balances")).filter(|all| all.len() >= 2 * orders.len())
    });
    assert_eq!(
        (balances.len(), balances.last()),
        (2 * orders.len(), Some(&format!("shop {}", count * (count + 1) / 2)))
    );
    orders
}

mod deep {
    use super::{
        AtomicBool, Drill, Duration, Event, FIRST, Instant, LIMIT, Ordering, SECOND, build_examples,
        check_orders, send_orders, wait_for, with_workers,
    };
    use crate::cluster::run;
    use crate::needs::{Skip, require, skip};

    #[test]
    fn second_site_takes_over_and_goes_back() {
        require(&["kcat", "mount"]);
        build_examples();
        let Some(mut drill) = Drill::install() else { return skip(Skip::NotPermitted, "can't mount") };
        for id in FIRST {
            drill.write_settings(id, "cluster.toml", &FIRST);
            run(&["format", "--config", &drill.place_on_machine("/etc/tercet/cluster.toml", id)])
                .expect_code(0);
            drill.start(id);
        }
        let first = drill.client(FIRST).with_timeout(LIMIT);
        let mut filler = first.publisher("filler").expect("a leader");
        drill.add_standbys(SECOND, FIRST);
        let mib: u64 = std::env::var("DRILL_MIB").map_or(20, |mib| mib.parse().expect("a number"));
        for _ in 0..mib * 1024 {
            filler.send(Event::new("filler", &[b'x'; 1000])).expect("a leader");
        }
        filler.close().expect("a leader");
        let early = with_workers(&first, || check_orders(&first));
        assert_eq!(drill.read_in_group(FIRST), early);

        // The programs of the first site give up soon after it is lost.
        let doomed = first.clone().with_timeout(Duration::from_secs(3));
        let is_lost = AtomicBool::new(false);
        let (lost, last_offset) = with_workers(&doomed, || {
            std::thread::scope(|scope| {
                scope.spawn(|| {
                    send_orders(&doomed, |next| !is_lost.load(Ordering::Relaxed) && next < 100_000)
                });
                let end = first.last_offset().expect("a leader").expect("events") + 2_000;
                let second = drill.client(SECOND);
                wait_for("orders at the second site", || {
                    let nodes = second.status().ok()?.into_iter();
                    nodes.map(|(_, node)| node.ok()?.last_offset).all(|last| last > Some(end)).then_some(())
                });
                FIRST.into_iter().for_each(|id| drill.nodes[id] = None);
                is_lost.store(true, Ordering::Relaxed);
                let lost = Instant::now();
                let last_offset = drill.take_over();
                assert!(last_offset > end);
                println!("restored {mib} MiB on three nodes after {:?}", lost.elapsed());
                (lost, last_offset)
            })
        });
        let second = drill.client(SECOND).with_timeout(LIMIT);
        with_workers(&second, || {
            let orders = check_orders(&second);
            println!("all programs work again after {:?}", lost.elapsed());
            assert_eq!(drill.read_in_group(SECOND), orders[early.len()..]);
            drill.go_back(last_offset);
        });
        let first = drill.client(FIRST).with_timeout(LIMIT);
        with_workers(&first, || check_orders(&first));
    }
}
