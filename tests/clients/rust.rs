//! The driver in Rust.

use std::error::Error as StdError;
use std::ffi::c_int;
use std::io::{BufRead, Write};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tercet::{
    Caller, Change, Cluster, Consumer, Due, Error, Event, Outputs, Publisher, Reject, Reply, Row, StartAt,
    StoredEvent, Subscriber, Table, Transaction, Watcher,
};

use crate::fields::{decode, encode, join};

// SAFETY: the signatures are those of POSIX.
unsafe extern "C" {
    fn fork() -> c_int;
    fn waitpid(child: c_int, status: *mut c_int, options: c_int) -> c_int;
    fn _exit(status: c_int) -> !;
}

/// The clients of this process.
#[derive(Default)]
struct Clients {
    cluster: Option<Cluster>,
    publisher: Option<Publisher>,
    caller: Option<Caller>,
    subscriber: Option<Subscriber>,
    consumer: Option<Consumer>,
    outputs: Option<Outputs>,
    table: Option<Table>,
    watcher: Option<Watcher>,
    transaction: Transaction,
}

/// Reads commands until the end of the input.
pub fn drive() {
    let mut clients = Clients::default();
    let mut out = std::io::stdout();
    // The test framework has written a part of a line.
    out.write_all(b"\nready\n").expect("an open output");
    for line in std::io::stdin().lock().lines() {
        let answer = clients.answer(&line.expect("an open input"));
        // One write, because `println!` would write a long line in parts.
        out.write_all(format!("{answer}\n").as_bytes()).expect("an open output");
        out.flush().expect("an open output");
    }
}

/// A part of a command that must be there.
fn part<T>(found: Option<T>) -> T {
    found.expect("a valid command, after the one that opens the client")
}

fn timeout(field: &[u8]) -> Duration {
    Duration::from_secs_f64(part(text(field).parse::<f64>().ok()) / 1000.0)
}

fn number(field: &[u8]) -> u64 {
    part(text(field).parse().ok())
}

fn text(field: &[u8]) -> &str {
    part(std::str::from_utf8(field).ok())
}

/// `None`: the field is no time.
fn time(field: &[u8]) -> Option<SystemTime> {
    field.strip_prefix(b"@").map(|unix_ns| UNIX_EPOCH + Duration::from_nanos(number(unix_ns)))
}

fn show(event: &StoredEvent<'_>) -> String {
    let numbers = [event.offset, event.sequence, event.timestamp_unix_ns, event.priority.into()];
    let numbers = numbers.map(|number| number.to_string());
    let parts = [event.topic.as_bytes(), event.producer.as_bytes(), event.body];
    let attributes = event.attributes().flat_map(|(name, value)| [name.as_bytes(), value]);
    let fields = numbers.iter().map(String::as_bytes).chain(parts).chain(attributes);
    format!("event {}", join(fields))
}

fn show_error(error: &Error) -> String {
    format!("error {} {}", error.kind() as u8, encode(error.to_string().as_bytes()))
}

fn show_reply(result: Result<Reply, Error>) -> Result<String, Error> {
    match result {
        Ok(Reply { body, sequence, offset, is_duplicate, .. }) => {
            Ok(format!("ok {sequence} {} {} {}", offset.unwrap_or(0), u8::from(is_duplicate), encode(&body)))
        }
        Err(error) => match error.call_sequence() {
            Some(sequence) => {
                Ok(format!("ok {sequence} {} {}", error.call_offset().unwrap_or(0), show_error(&error)))
            }
            None => Err(error),
        },
    }
}

/// The fields of a row, after a space.
fn show_row(key: &[u8], value: &[u8], offset: u64) -> String {
    format!(" {} {offset}", join([key, value]))
}

fn show_rows(rows: &[Row]) -> String {
    rows.iter().fold("ok".to_owned(), |line, row| line + &show_row(&row.key, &row.value, row.offset))
}

fn show_change(change: Option<Change>) -> String {
    match change {
        Some(Change::Put(row)) => format!("ok put{}", show_row(&row.key, &row.value, row.offset)),
        Some(Change::Delete { key, offset }) => format!("ok delete{}", show_row(&key, b"", offset)),
        Some(Change::CaughtUp { offset }) => format!("ok caught_up{}", show_row(b"", b"", offset)),
        None => "none".to_owned(),
    }
}

/// Calls `send` with the event of a command.
fn with_event<T>(fields: &[Vec<u8>], send: impl FnOnce(Event<'_>) -> T) -> T {
    let [topic, body, priority, timestamp, attributes @ ..] = fields else { panic!("an incomplete event") };
    let attributes: Vec<_> = attributes.chunks(2).map(|pair| (text(&pair[0]), &pair[1][..])).collect();
    let timestamp_unix_ns = Some(number(timestamp)).filter(|timestamp| *timestamp > 0);
    let event = Event { timestamp_unix_ns, ..Event::new(text(topic), body) };
    send(event.with_priority(number(priority) as u8).with_attributes(&attributes))
}

impl Clients {
    fn answer(&mut self, line: &str) -> String {
        if let Some(command) = line.strip_prefix("fork ") {
            return self.fork(command);
        }
        match self.call(line) {
            Ok(answer) => answer,
            Err(error) => show_error(&error),
        }
    }

    fn call(&mut self, line: &str) -> Result<String, Error> {
        let fields: Vec<Vec<u8>> = line.split(' ').map(decode).collect();
        let (command, arguments) = part(fields.split_first());
        let fields: Vec<&[u8]> = arguments.iter().map(Vec::as_slice).collect();
        match (text(command), &fields[..]) {
            ("cluster", [servers, time, certificate]) => {
                let cluster = Cluster::new(text(servers))?.with_timeout(timeout(time));
                self.cluster = Some(if certificate.is_empty() {
                    cluster
                } else {
                    cluster.with_tls_cert(text(certificate))?
                });
            }
            ("spin", [time]) => self.cluster = Some(part(self.cluster.take()).with_spin(timeout(time))),
            ("shared_memory", []) => return Ok(self.describe_transports()),
            ("no_delay_publisher", []) => {
                self.publisher.insert(part(self.cluster.as_ref()).anonymous_publisher()?).set_no_delay(true);
            }
            ("last_offset", []) => {
                return Ok(format!("ok {}", part(self.cluster.as_ref()).last_offset()?.unwrap_or(0)));
            }
            ("query", [name, request, offset]) => {
                let offset = Some(number(offset)).filter(|offset| *offset > 0);
                let answer = part(self.cluster.as_ref()).service(text(name))?.query(request, offset)?;
                return Ok(format!("ok {}", encode(&answer)));
            }
            ("subscriber", [start, filter]) => {
                self.subscriber = None;
                let cluster = part(self.cluster.as_ref());
                self.subscriber = Some(cluster.subscribe(text(start).parse()?, text(filter))?);
            }
            ("reader", [name, key, start, end, filters @ ..]) => {
                self.open_reader(text(name), key, start, end, filters)?
            }
            ("close_reader", []) => self.close_reader(),
            ("next", [time]) => {
                let event = part(self.subscriber.as_mut()).next(timeout(time))?;
                return Ok(event.as_ref().map_or_else(|| "none".to_owned(), show));
            }
            ("position", []) => {
                let position = part(self.subscriber.as_ref()).position();
                return Ok(format!("ok {position}"));
            }
            (command, fields) if command.contains("call") => {
                return self.call_service(command, fields, arguments);
            }
            (command, fields) if command.starts_with("tx_") => {
                return self.call_transaction(command, fields, arguments);
            }
            (command, fields) => {
                return match self.call_publisher(command, fields, arguments) {
                    Some(answer) => answer,
                    None => self.call_table(command, fields, arguments),
                };
            }
        }
        Ok("ok".to_owned())
    }

    fn call_service(&mut self, command: &str, fields: &[&[u8]], event: &[Vec<u8>]) -> Result<String, Error> {
        let caller = self.caller.as_mut();
        match (command, fields) {
            ("caller", [service, name]) => {
                self.caller = None;
                let cluster = part(self.cluster.as_ref());
                let opened = if name.is_empty() {
                    cluster.anonymous_publisher()
                } else {
                    cluster.publisher(text(name))
                };
                self.caller = Some(opened?.into_caller(text(service))?);
                Ok("ok".to_owned())
            }
            ("call", _) => show_reply(with_event(event, |event| part(caller).call(event))),
            ("send_call", _) => Ok(format!("ok {}", with_event(event, |event| part(caller).send(event))?)),
            ("poll_call", [time]) => {
                part(caller).poll(timeout(time))?.next().map_or_else(|| Ok("none".to_owned()), show_reply)
            }
            _ => panic!("an unknown command: {command}"),
        }
    }

    fn open_reader(
        &mut self,
        name: &str,
        key: &[u8],
        start: &[u8],
        end: &[u8],
        filters: &[&[u8]],
    ) -> Result<(), Error> {
        self.close_reader();
        let cluster = part(self.cluster.as_ref());
        let filters = Vec::from_iter(filters.iter().map(|filter| text(filter)));
        let start = match time(start) {
            Some(time) => StartAt::Offset(cluster.offset_since_in(&filters, time)?),
            None => text(start).parse()?,
        };
        if !name.is_empty() {
            self.consumer = Some(cluster.consumer_of(name, start, &filters)?);
            return Ok(());
        }
        let subscriber = self.subscriber.insert(match key {
            [] => cluster.subscribe_to(start, &filters)?,
            key => cluster.subscribe_by_key(start, &filters, key)?,
        });
        match time(end) {
            Some(time) => subscriber.end_before_time(time),
            None if end == b"end" => subscriber.end_before(cluster.last_offset()?.unwrap_or(0) + 1),
            None => subscriber.end_before(number(end)),
        }
        Ok(())
    }

    fn close_reader(&mut self) {
        self.subscriber = None;
        self.outputs = None;
        self.consumer = None;
    }

    fn describe_transports(&self) -> String {
        let publisher = u8::from(part(self.publisher.as_ref()).uses_shared_memory());
        let subscriber = u8::from(part(self.subscriber.as_ref()).uses_shared_memory());
        let consumer = u8::from(part(self.consumer.as_ref()).uses_shared_memory());
        format!("ok {publisher} {subscriber} {consumer}")
    }

    /// `None`: it is another command.
    fn call_publisher(
        &mut self,
        command: &str,
        fields: &[&[u8]],
        event: &[Vec<u8>],
    ) -> Option<Result<String, Error>> {
        if let ("publisher", [name]) = (command, fields) {
            self.publisher = None;
            let cluster = part(self.cluster.as_ref());
            let opened =
                if name.is_empty() { cluster.anonymous_publisher() } else { cluster.publisher(text(name)) };
            return Some(
                opened.map(|publisher| format!("ok {}", self.publisher.insert(publisher).next_sequence())),
            );
        }
        if command == "close" {
            return Some(part(self.publisher.take()).close().map(|()| "ok".to_owned()));
        }
        let publisher = self.publisher.as_mut();
        Some(match (command, fields) {
            ("set_next_sequence", [sequence]) => {
                part(publisher).set_next_sequence(number(sequence));
                Ok("ok".to_owned())
            }
            ("send", _) => with_event(event, |event| part(publisher).send(event))
                .map(|sequence| format!("ok {sequence}")),
            ("publish", _) => with_event(event, |event| part(publisher).publish(event)).map(|ack| {
                format!("ok {} {} {}", ack.sequence, ack.offset.unwrap_or(0), u8::from(ack.is_duplicate))
            }),
            ("send_put", [table, key, value]) => {
                part(publisher).put(text(table), key, value).map(|sequence| format!("ok {sequence}"))
            }
            ("send_delete", [table, key]) => {
                part(publisher).delete(text(table), key).map(|sequence| format!("ok {sequence}"))
            }
            ("flush", []) => part(publisher).flush().map(|()| "ok".to_owned()),
            _ => return None,
        })
    }

    fn call_table(&mut self, command: &str, fields: &[&[u8]], event: &[Vec<u8>]) -> Result<String, Error> {
        let table = self.table.as_mut();
        let stored = |offset| format!("ok {offset}");
        match (command, fields) {
            ("table", [name]) => self.table = Some(part(self.cluster.as_ref()).table(text(name))?),
            ("tables", []) => {
                let all = part(self.cluster.as_ref()).tables()?;
                let all =
                    all.iter().map(|it| format!(" {} {} {}", encode(it.name.as_bytes()), it.rows, it.bytes));
                return Ok(format!("ok{}", all.collect::<String>()));
            }
            ("get", [key, offset]) => {
                let row = match number(offset) {
                    0 => part(table).get(key)?,
                    offset => part(table).get_at(key, offset)?,
                };
                return Ok(row.map_or_else(|| "none".to_owned(), |row| show_rows(&[row])));
            }
            ("list", [prefix]) => return Ok(show_rows(&part(table).list(prefix)?)),
            ("put", [key, value, b""]) => return part(table).put(key, value).map(stored),
            ("put", [key, value, b"absent"]) => return part(table).put_if(key, value, None).map(stored),
            ("put", [key, value, offset]) => {
                return part(table).put_if(key, value, Some(number(offset))).map(stored);
            }
            ("delete", [key, b""]) => return part(table).delete(key).map(stored),
            ("delete", [key, offset]) => return part(table).delete_if(key, number(offset)).map(stored),
            ("delete_prefix", [prefix]) => return part(table).delete_prefix(prefix).map(stored),
            ("clear", []) => return part(table).clear().map(stored),
            ("watch", [prefix]) => self.watcher = Some(part(table).watch(prefix)?),
            ("change", [time]) => return part(self.watcher.as_mut()).next(timeout(time)).map(show_change),
            ("state_consumer", [name, filter, is_shared]) => {
                self.consumer = None;
                self.outputs = None;
                let open = if number(is_shared) == 1 { Table::shared_consumer } else { Table::consumer };
                self.consumer =
                    Some(open(part(table.as_deref()), text(name), StartAt::Earliest, &[text(filter)])?);
            }
            _ => return self.call_consumer(command, fields, event),
        }
        Ok("ok".to_owned())
    }

    fn call_transaction(
        &mut self,
        command: &str,
        fields: &[&[u8]],
        event: &[Vec<u8>],
    ) -> Result<String, Error> {
        let write = &mut self.transaction;
        if command == "tx_new" {
            *write = Transaction::new();
        }
        match (command, fields) {
            ("tx_new", [b""]) => {}
            ("tx_new", [id]) => write.id(id),
            ("tx_new", [id, input]) => {
                write.id(id);
                write.input(input);
            }
            ("tx_require", [table, key, b"absent"]) => write.require(text(table), key, None),
            ("tx_require", [table, key, offset]) => write.require(text(table), key, Some(number(offset))),
            ("tx_send", _) => with_event(event, |event| write.send(event)),
            ("tx_send_later", [delay, name, ..]) => with_event(&event[2..], |event| {
                write.send_later(event, Due::after(timeout(delay)).named(name))
            }),
            ("tx_cancel", [topic, name]) => write.cancel(text(topic), name),
            ("tx_put", [table, key, value, b"0"]) => write.put(text(table), key, value),
            ("tx_put", [table, key, value, expiry]) => {
                write.put_expiring(text(table), key, value, timeout(expiry))
            }
            ("tx_delete", [table, key]) => write.delete(text(table), key),
            ("tx_commit", []) => {
                let committed = part(self.cluster.as_ref()).transactions().commit(write)?;
                return Ok(format!("ok {} {}", committed.offset, u8::from(committed.is_duplicate)));
            }
            _ => panic!("an unknown command: {command}"),
        }
        Ok("ok".to_owned())
    }

    fn call_consumer(&mut self, command: &str, fields: &[&[u8]], event: &[Vec<u8>]) -> Result<String, Error> {
        if let ("consumer" | "shared_consumer", [name, start, filter, attempts]) = (command, fields) {
            self.consumer = None;
            self.outputs = None;
            let open = if command == "consumer" { Cluster::consumer } else { Cluster::shared_consumer };
            let opened = open(part(self.cluster.as_ref()), text(name), text(start).parse()?, text(filter))?;
            self.consumer = Some(opened.with_attempts(number(attempts) as u32));
            return Ok("ok".to_owned());
        }
        let consumer = part(self.consumer.as_mut());
        match (command, fields) {
            ("begin", [time]) => {
                let Some((event, outputs)) = consumer.begin(timeout(time))? else {
                    return Ok("none".to_owned());
                };
                self.outputs = Some(outputs);
                return Ok(show(&event));
            }
            ("is_takeover", []) => {
                return Ok(format!("ok {}", u8::from(part(self.outputs.as_ref()).is_takeover())));
            }
            ("output", _) => with_event(event, |event| part(self.outputs.as_mut()).send(event))?,
            ("output_get", [table, key]) => {
                let value = part(self.outputs.as_mut()).get(text(table), key)?;
                return Ok(value.map_or_else(|| "none".to_owned(), |value| format!("ok {}", encode(&value))));
            }
            ("output_put", [table, key, value]) => {
                part(self.outputs.as_mut()).put(text(table), key, value)?
            }
            ("output_delete", [table, key]) => part(self.outputs.as_mut()).delete(text(table), key)?,
            ("run_batch", [table]) => run_batch(consumer, text(table))?,
            ("commit", []) => consumer.commit(part(self.outputs.take()))?,
            ("fail", [error]) => consumer.fail(text(error))?,
            ("reject", [reason]) => consumer.fail(Reject::new(text(reason)))?,
            ("run", [topic, last]) => run(consumer, text(topic), last)?,
            ("flush_consumer", []) => consumer.flush()?,
            _ => panic!("an unknown command: {command}"),
        }
        Ok("ok".to_owned())
    }

    fn fork(&mut self, command: &str) -> String {
        let (mut reader, mut writer) = std::io::pipe().expect("a pipe");
        // SAFETY: the child has one thread. It ends without running any code of the parent, and drops nothing.
        unsafe {
            let child = fork();
            if child == 0 {
                let answer = self.answer(command);
                let written = writer.write_all(answer.as_bytes());
                _exit(c_int::from(written.is_err()));
            }
            drop(writer);
            let answer = std::io::read_to_string(&mut reader).expect("an answer");
            let mut status = 0;
            assert_eq!((waitpid(child, &raw mut status, 0), status), (child, 0));
            answer
        }
    }
}

fn run(consumer: &mut Consumer, topic: &str, last: &[u8]) -> Result<(), Error> {
    let waker = consumer.waker();
    consumer.run(|event, outputs| -> Result<(), Box<dyn StdError>> {
        outputs.send(Event::new(topic, event.body))?;
        if event.body == last {
            waker.wake()?;
        }
        if event.body.starts_with(b"bad") { Err("bad event".into()) } else { Ok(()) }
    })
}

fn run_batch(consumer: &mut Consumer, table: &str) -> Result<(), Error> {
    let waker = consumer.waker();
    consumer.run_batch(2, Duration::MAX, |batch| {
        for (event, outputs) in batch.iter_mut() {
            let (_, key) = part(event.attributes().find(|(name, _)| *name == "key"));
            outputs.put(table, key, event.body)?;
        }
        Ok(waker.wake()?)
    })
}
