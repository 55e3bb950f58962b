//! Starts drivers, and talks to them.

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};

use crate::cluster::{LIMIT, added_certificate, shared_memory_mode};
use crate::fields::{decode, encode};

/// Builds the driver of a language, and returns its command.
pub type Start = fn() -> Command;

/// A program that uses the clients of one language.
pub struct Driver {
    child: Child,
    stdin: Option<ChildStdin>,
    answers: Receiver<String>,
}

/// What a call has returned.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Answer {
    Ok(Vec<String>),
    /// No event has arrived.
    None,
    Event(Event),
    /// The kind of the error, and its text.
    Error(u8, String),
}

/// An event, as a driver has received it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Event {
    pub offset: u64,
    pub sequence: u64,
    pub timestamp: u64,
    pub priority: u8,
    pub topic: String,
    pub producer: String,
    pub body: Vec<u8>,
    pub attributes: Vec<(String, Vec<u8>)>,
}

impl Event {
    /// The body as text.
    pub fn text(&self) -> String {
        to_text(&self.body)
    }

    fn read(fields: &[Vec<u8>]) -> Self {
        let [offset, sequence, timestamp, priority, topic, producer, body, attributes @ ..] = fields else {
            panic!("an incomplete event: {fields:?}");
        };
        let number = |field: &[u8]| to_text(field).parse::<u64>().expect("a number");
        Self {
            offset: number(offset),
            sequence: number(sequence),
            timestamp: number(timestamp),
            priority: number(priority) as u8,
            topic: to_text(topic),
            producer: to_text(producer),
            body: body.clone(),
            attributes: attributes.chunks(2).map(|pair| (to_text(&pair[0]), pair[1].clone())).collect(),
        }
    }
}

fn to_text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).expect("UTF-8")
}

/// The fields of an event with a topic and a body.
pub fn event(topic: &str, body: &str) -> Vec<Vec<u8>> {
    [topic, body, "0", "0"].map(|field| field.as_bytes().to_vec()).to_vec()
}

impl Driver {
    /// Starts a driver, and waits until it is ready.
    pub fn start(start: Start) -> Self {
        Self::spawn(&mut start())
    }

    /// The same for a command that the caller has changed.
    pub fn spawn(command: &mut Command) -> Self {
        let mut child =
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("the driver starts");
        let stdout = BufReader::new(child.stdout.take().expect("a pipe"));
        let (sender, answers) = channel();
        std::thread::spawn(move || {
            let lines = stdout.lines().map_while(Result::ok);
            // Some test frameworks write lines before the program starts.
            for line in lines.skip_while(|line| line != "ready") {
                if sender.send(line).is_err() {
                    return;
                }
            }
        });
        let mut driver = Self { stdin: child.stdin.take(), child, answers };
        driver.receive("the start");
        driver
    }

    /// A driver with a cluster whose calls wait for long.
    pub fn connect(start: Start, servers: &str) -> Self {
        let mut driver = Self::start(start);
        driver.use_cluster(servers, &LIMIT.as_millis().to_string(), "");
        driver
    }

    /// The command `cluster`, and what `TEST_SHARED_MEMORY` adds to it.
    pub fn use_cluster(&mut self, servers: &str, timeout_ms: &str, certificate: &str) {
        let added = added_certificate(servers).map(|file| file.display().to_string());
        self.ok("cluster", [servers, timeout_ms, added.as_deref().unwrap_or(certificate)]);
        if shared_memory_mode().is_some() {
            self.ok("spin", ["0.005"]);
        }
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    fn receive(&mut self, command: &str) -> String {
        self.answers.recv_timeout(LIMIT * 2).unwrap_or_else(|_| {
            let ended = self.child.try_wait();
            panic!("no answer to '{command}' ({ended:?})")
        })
    }

    /// Sends a command, with the fields as they are.
    pub fn call_raw(&mut self, command: &str, fields: &str) -> Answer {
        let line = if fields.is_empty() { command.to_owned() } else { format!("{command} {fields}") };
        let stdin = self.stdin.as_mut().expect("an open input");
        stdin.write_all(format!("{line}\n").as_bytes()).expect("the driver runs");
        let answer = self.receive(&line);
        let fields: Vec<Vec<u8>> = answer.split(' ').map(decode).collect();
        match (&*to_text(&fields[0]), &fields[1..]) {
            ("ok", fields) => Answer::Ok(fields.iter().map(|field| to_text(field)).collect()),
            ("none", []) => Answer::None,
            ("event", fields) => Answer::Event(Event::read(fields)),
            ("error", [kind, text]) => Answer::Error(to_text(kind).parse().expect("a kind"), to_text(text)),
            _ => panic!("'{line}' has an unknown answer: {answer}"),
        }
    }

    pub fn call(&mut self, command: &str, fields: impl IntoIterator<Item: AsRef<[u8]>>) -> Answer {
        let fields = fields.into_iter().map(|field| encode(field.as_ref()));
        self.call_raw(&fields.fold(command.to_owned(), |line, field| line + " " + &field), "")
    }

    /// The fields of the answer to a call that succeeds.
    #[track_caller]
    pub fn ok(&mut self, command: &str, fields: impl IntoIterator<Item: AsRef<[u8]>>) -> Vec<String> {
        match self.call(command, fields) {
            Answer::Ok(answer) => answer,
            answer => panic!("{command}: {answer:?}"),
        }
    }

    /// Repeats a call until it succeeds, after errors of the kind `Unavailable`.
    #[track_caller]
    pub fn insist(&mut self, command: &str, fields: &[impl AsRef<[u8]>]) -> Answer {
        loop {
            match self.call(command, fields) {
                Answer::Error(1, _) => {}
                answer => return answer,
            }
        }
    }

    /// Kind and text of the error of a call that fails.
    #[track_caller]
    pub fn error(&mut self, command: &str, fields: impl IntoIterator<Item: AsRef<[u8]>>) -> (u8, String) {
        match self.call(command, fields) {
            Answer::Error(kind, text) => (kind, text),
            answer => panic!("{command}: {answer:?}"),
        }
    }

    /// The next event of `next` or `begin`.
    #[track_caller]
    pub fn event(&mut self, command: &str) -> Event {
        match self.insist(command, &[LIMIT.as_millis().to_string()]) {
            Answer::Event(event) => event,
            answer => panic!("{command}: {answer:?}"),
        }
    }

    /// Ends the program properly.
    pub fn end(mut self) {
        self.stdin = None;
        let status = self.child.wait().expect("a child");
        assert!(status.success(), "{status}");
    }
}

impl Drop for Driver {
    /// Kills the program, if it still runs.
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
