//! A cluster of one node that runs a service, in the process of the test.

use std::path::PathBuf;

use tercet::{Cluster, Node, Service, Settings, StartAt};

use crate::cluster::{CommandOutput, LIMIT, run, unused_address, wait_for};

pub struct ServiceNode {
    /// Before the directory, so that the node stops first.
    node: Option<Node>,
    name: &'static str,
    client: String,
    peer: String,
    dir: tempfile::TempDir,
}

impl ServiceNode {
    /// `settings` are more lines for its file.
    pub fn start<S: Service + Default + 'static>(name: &'static str, settings: &str) -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let mut node = Self { node: None, name, client: unused_address(), peer: unused_address(), dir };
        node.restart::<S>(settings);
        node
    }

    pub fn restart<S: Service + Default + 'static>(&mut self, settings: &str) {
        self.stop();
        let text = format!(
            "cluster = 'test'\nnode_id = 1\ndata_dir = {:?}\nlog.segment_bytes = '8MiB'\n{settings}\n\
             [[nodes]]\nid = 1\nclient = '{}'\npeer = '{}'\n",
            self.path("node"),
            self.client,
            self.peer
        );
        std::fs::write(self.path("node.toml"), &text).expect("a writable directory");
        let start = || {
            let builder = Node::builder(Settings::from_toml(&text).expect("valid settings")).format_if_new();
            match builder.service(self.name, S::default).start() {
                // A child process of another test can have a copy of the old listener until its `exec`.
                Err(error) if error.to_string().contains("port in use") => None,
                started => Some(started.expect("a node")),
            }
        };
        let node = wait_for("a free port", start);
        assert!(node.wait_until_ready(LIMIT));
        self.node = Some(node);
        wait_for("the service", || (self.status()["service"]["condition"] == "running").then_some(()));
    }

    pub fn stop(&mut self) {
        self.node.take().into_iter().for_each(|node| node.stop().expect("a clean stop"));
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub fn client(&self) -> Cluster {
        Cluster::new(&self.client).expect("an address").with_timeout(LIMIT)
    }

    pub fn command(&self, words: &[&str]) -> CommandOutput {
        run(&[words, &["--servers", &self.client]].concat())
    }

    pub fn status(&self) -> serde_json::Value {
        self.command(&["status", "--json"]).json()["nodes"][0].clone()
    }

    pub fn back_up(&self, name: &str) -> PathBuf {
        let dir = self.path(name);
        self.command(&["backup", "--output", dir.to_str().expect("UTF-8")]).expect_code(0);
        dir
    }

    /// Waits for this many events of a topic from an offset on, and returns their bodies.
    pub fn read(&self, topic: &str, from: u64, count: usize) -> Vec<String> {
        let mut log = self.client().subscribe(StartAt::Offset(from), topic).expect("a node");
        let mut read_body = || log.next(LIMIT).expect("a node").expect("an event").body.to_vec();
        (0..count).map(|_| String::from_utf8(read_body()).expect("UTF-8")).collect()
    }
}
