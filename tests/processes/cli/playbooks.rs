//! Clusters that are started, used, restarted and upgraded exactly as the documents say.

use std::path::Path;
use std::process::{Command, Stdio};

use tercet::{Cluster, Event};

use super::consumers::reject;
use crate::cluster::{TERCET, TestCluster};
use crate::needs::{Skip, require, skip};

fn follow(way: &str) {
    require(&["ip", "mount", "nsenter", "unshare"]);
    let mut script = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/tools/packages/test-start"));
    script.args([way, TERCET[0]]).env_remove("TERCET_SERVERS").env_remove("TERCET_CONFIG");
    let ended = script.stdin(Stdio::null()).output().expect("the script starts");
    let text = [ended.stdout, ended.stderr].concat();
    let text = String::from_utf8_lossy(&text);
    if ended.status.code() == Some(77) {
        return skip(Skip::NotPermitted, text.trim());
    }
    assert!(ended.status.success(), "{text}");
    println!("{text}");
}

#[test]
fn cluster_follows_the_playbook() {
    follow("by-hand");
}

#[test]
fn cluster_runs_on_isolated_processors() {
    follow("bare-metal");
}

#[test]
fn cluster_follows_the_kubernetes_manifest() {
    follow("kubernetes");
}

mod deep {
    #[test]
    fn cluster_follows_the_compose_file() {
        super::follow("compose");
    }
}

/// Runs the commands of a playbook that show their output, and returns both as in the document.
fn run_commands(page: &str, servers: &str) -> (String, String) {
    let page = std::fs::read_to_string(format!("{}/docs/playbooks/{page}", env!("CARGO_MANIFEST_DIR")));
    let page = page.expect("a page");
    let blocks = page.split("```console\n").skip(1).filter_map(|rest| rest.split("```").next());
    let lines: Vec<&str> =
        blocks.flat_map(str::lines).map(str::trim).filter(|line| !line.is_empty()).collect();
    let programs = Path::new(TERCET[0]).parent().expect("a directory").display();
    let path = format!("{programs}:{}", std::env::var("PATH").expect("a path"));
    let mut shown = String::new();
    for command in lines.iter().filter_map(|line| line.strip_prefix("$ ")) {
        let mut shell = Command::new("sh");
        shell.args(["-ec", command]).env("PATH", &path).env("TERCET_SERVERS", servers);
        let ended = shell.stdin(Stdio::null()).output().expect("a shell");
        assert!(ended.status.success(), "{command}: {}", String::from_utf8_lossy(&ended.stderr));
        shown.push_str(&format!("$ {command}\n{}", String::from_utf8_lossy(&ended.stdout)));
    }
    (lines.join("\n") + "\n", shown)
}

/// Without the times and other numbers in JSON.
fn without_numbers(text: &str) -> Vec<String> {
    let is_shown = |line: &str, c: char| !line.starts_with('{') || !c.is_ascii_digit();
    text.lines().map(|line| line.chars().filter(|c| is_shown(line, *c)).collect()).collect()
}

#[test]
fn dead_letters_come_back() {
    let cluster = TestCluster::start(1);
    let client = Cluster::new(&cluster.servers()).expect("addresses");
    let mut shop = client.publisher("shop").expect("a publisher");
    shop.publish(Event::new("orders", "3 teapots")).expect("a leader");
    reject(&client, "orders", 1);
    let (expected, shown) = run_commands("dead-letters.md", &cluster.servers());
    assert_eq!(without_numbers(&shown), without_numbers(&expected), "{shown}");
}
