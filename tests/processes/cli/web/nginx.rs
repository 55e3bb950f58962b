//! `tercet web` behind a real nginx.

use std::fs;
use std::io::{BufRead, BufReader, Read};
use std::net::TcpStream;
use std::process::Command;

use rustix::process::Signal;
use tempfile::TempDir;

use super::webdriver::Browser;
use super::{Web, agent, body, read};
use crate::cluster::{Running, TestCluster, signal_pid, spawn_program, unused_address, wait_for};
use crate::files::code_block;

struct Nginx {
    address: String,
    _running: Running,
    dir: TempDir,
}

impl Nginx {
    /// It speaks HTTP/1.0 to us.
    fn start_plain(web: &Web) -> Self {
        Self::start(&format!("location / {{ proxy_pass http://{}; }}", web.address))
    }

    fn start_as_documented(web: &Web) -> Self {
        Self::start(&code_block("docs/HTTP.md", "nginx").replace("127.0.0.1:8080", &web.address.to_string()))
    }

    fn start(locations: &str) -> Self {
        crate::needs::require(&["nginx"]);
        let address = unused_address();
        let dir = tempfile::tempdir().expect("a temporary directory");
        let paths = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
            .map(|name| format!("{name}_temp_path {name};"));
        let settings = format!(
            "daemon off; master_process off; pid nginx.pid; events {{}}
             http {{ access_log off; {} server {{ listen {address}; {locations} }} }}",
            paths.concat()
        );
        fs::write(dir.path().join("nginx.conf"), settings).expect("a writable directory");
        let running = spawn_program(
            Command::new("nginx").args(["-e", "stderr", "-c", "nginx.conf", "-p"]).arg(dir.path()),
        );
        wait_for("nginx", || TcpStream::connect(&address).ok());
        Self { address, _running: running, dir }
    }

    fn url(&self, path: &str) -> String {
        format!("http://{}{path}", self.address)
    }
}

#[test]
fn nginx_forwards_events_and_broken_answers() {
    let cluster = TestCluster::start(1);
    let mut web = Web::start(&cluster, &["--allow-publish"]);
    for nginx in [Nginx::start_plain(&web), Nginx::start_as_documented(&web)] {
        for signal in [Signal::TERM, Signal::KILL] {
            let answer =
                agent().get(nginx.url("/v1/events?follow=true&from=latest")).call().expect("an answer");
            let mut reader = BufReader::new(answer.into_body().into_reader());
            let url = nginx.url("/v1/events?topic=t");
            assert_eq!(agent().post(&url).send("grüße").expect("an answer").status(), 200);
            let mut text = String::new();
            reader.read_line(&mut text).expect("an event");
            assert_eq!(body(&text), "grüße");
            assert!(read(agent().get(&url).call().expect("an answer")).1.ends_with(&text));
            signal_pid(web.child.id(), signal);
            let mut rest = Vec::new();
            assert!(reader.read_to_end(&mut rest).is_err(), "the answer looks complete");
            let text = String::from_utf8_lossy(&rest);
            assert_eq!(text.contains("tercet web is stopping"), signal == Signal::TERM, "{text}");
            web.kill_and_restart();
        }
    }
}

#[test]
fn event_source_outlasts_a_restart_behind_nginx() {
    let browser = Browser::start();
    let cluster = TestCluster::start(1);
    let mut web = Web::start(&cluster, &[]);
    let nginx = Nginx::start_as_documented(&web);
    browser.open(&nginx.url("/page.css"));
    browser.run(
        "Object.assign(window, { bodies: [], errors: 0, hasPosition: false });
         const source = new EventSource('/v1/events?from=latest');
         source.onmessage = event => bodies.push(JSON.parse(event.data).body);
         source.onerror = () => errors++;
         source.addEventListener('position', () => hasPosition = true);",
    );
    wait_for("a position", || (browser.run("return hasPosition") == true).then_some(()));
    signal_pid(web.child.id(), Signal::KILL);
    wait_for("an attempt without tercet web", || (browser.run("return errors > 1") == true).then_some(()));
    cluster.publish("meanwhile\n");
    web.kill_and_restart();
    wait_for("the event", || (browser.run("return bodies.join()") == "meanwhile").then_some(()));
}

/// `.ci/deep` runs this module, because it installs clients, and takes long.
mod deep {
    use std::path::Path;

    use super::{
        Browser, Command, Nginx, Running, Signal, TestCluster, Web, fs, signal_pid, spawn_program, wait_for,
    };
    use crate::files::root;

    const EVENTS: usize = 100_000;
    const RESTARTS: usize = 20;
    const NODE: &str =
        "const source = new (require('eventsource').EventSource)(process.argv[1] + '&from=latest');
        const write = text => require('fs').appendFileSync('node', text);
        source.addEventListener('position', () => write(''));
        source.onmessage = event => write(JSON.parse(event.data).body + '\\n');";

    fn install(dir: &Path) {
        crate::needs::require(&["curl", "node", "npm", "python3"]);
        let script = "npm install --prefix . eventsource@3.0.7 && python3 -m venv python && python/bin/pip install httpx";
        // This can take minutes on a busy machine, so it has no limit.
        let installed = Command::new("sh").args(["-c", script]).current_dir(dir).output().expect("a shell");
        assert!(installed.status.success(), "{}", String::from_utf8_lossy(&installed.stderr));
    }

    #[test]
    fn readers_get_each_event_once() {
        let browser = Browser::start();
        let cluster = TestCluster::start(1);
        let mut web = Web::start(&cluster, &[]);
        let nginx = Nginx::start_as_documented(&web);
        let plain = Nginx::start_plain(&web);
        let dir = nginx.dir.path();
        install(dir);
        let path = "/v1/events?topic=t";
        let mut readers: Vec<Running> = Vec::new();
        readers
            .push(spawn_program(Command::new("node").args(["-e", NODE, &nginx.url(path)]).current_dir(dir)));
        for (client, proxy) in [("curl", &plain), ("httpx", &plain), ("curl", &nginx), ("httpx", &nginx)] {
            let mut python = Command::new(dir.join("python/bin/python"));
            python.arg(root().join("tests/processes/cli/web/follow.py")).current_dir(dir);
            readers.push(spawn_program(python.args([
                client,
                &proxy.url(path),
                &format!("out{}", readers.len()),
            ])));
        }
        browser.open(&nginx.url("/page.css"));
        browser.run(
            "window.text = '';
             new EventSource('/v1/events?topic=t').onmessage = event => text += JSON.parse(event.data).body + '\\n';",
        );
        wait_for("Node's position", || dir.join("node").exists().then_some(()));
        let received = |name: &str| match name {
            "Chromium" => browser.run("return text").as_str().expect("a text").to_owned(),
            file => fs::read_to_string(dir.join(file)).unwrap_or_default(),
        };
        let names = ["node", "out1", "out2", "out3", "out4", "Chromium"];
        let mut expected = String::new();
        for round in 0..RESTARTS {
            let numbers = round * EVENTS / RESTARTS..(round + 1) * EVENTS / RESTARTS;
            let before = expected.len();
            let lines = numbers.map(|it| format!("{it} grüße\u{2028}data: x\n"));
            expected.extend(lines);
            std::thread::scope(|scope| {
                scope.spawn(|| cluster.publish(&expected[before..]));
                // The first restart comes before the first event.
                for name in names.iter().filter(|_| round > 0) {
                    wait_for(name, || (received(name).len() > before).then_some(()));
                }
                signal_pid(web.child.id(), if round % 2 == 0 { Signal::KILL } else { Signal::TERM });
                web.child.wait().expect("a child");
            });
            web.kill_and_restart();
        }
        for name in names {
            wait_for(name, || (received(name).len() >= expected.len()).then_some(()));
            assert!(received(name) == expected, "{name} has other events");
        }
    }
}
