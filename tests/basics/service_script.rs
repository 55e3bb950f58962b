//! A service for the tests of `ServiceTest`, with and without a node.

use std::collections::BTreeMap;
use std::error::Error;
use std::io::Read;
use std::time::{Duration, UNIX_EPOCH};

use tercet::{Due, Event, Outputs, Service, ServiceTest, StoredEvent, WriteState};

pub const START_S: u64 = 1_577_836_800;

/// Reports each event that it gets, and does what the topic says. Bodies are numbers, and times are milliseconds.
#[derive(Default)]
pub struct Script(BTreeMap<String, u64>);

impl Service for Script {
    fn apply(&mut self, event: StoredEvent<'_>, outputs: &mut Outputs) -> Result<(), Box<dyn Error>> {
        let StoredEvent { topic, offset, producer, sequence, body, .. } = event;
        let count = self.0.entry(topic.to_owned()).or_default();
        *count += 1;
        outputs.send(Event::new("seen", &format!("{topic} {count} {offset} {producer} {sequence}")))?;
        let number: u64 = if body.is_empty() { 0 } else { str::from_utf8(body)?.parse()? };
        let time = Duration::from_millis(number);
        let time_of_day = UNIX_EPOCH + Duration::from_secs(START_S) + time;
        match topic {
            "after" => outputs.send_later(Event::new("due", body), Due::after(time).named(body))?,
            "at" => outputs.send_later(Event::new("due", body), Due::at(time_of_day).named(body))?,
            "cancel" => outputs.cancel("due", body)?,
            "cancel-later" => outputs.send_later(Event::new("cancel", body), Due::after(time))?,
            "tick" => outputs.send_later(Event::new("tick", body), Due::after(time))?,
            "expire" => outputs.put_expiring("rows", body, "", time)?,
            "put" => (0..number).try_for_each(|key| outputs.put("rows", key.to_string(), ""))?,
            "reply" => outputs.reply("r".repeat(number as usize))?,
            "stamp" => outputs.send(Event::new("stamps", &event.timestamp_unix_ns.to_string()))?,
            _ => {}
        }
        Ok(())
    }

    /// The answer is longer than the request.
    fn query(&self, request: &[u8]) -> Vec<u8> {
        [request, format!("{:?}", self.0).as_bytes()].concat()
    }

    fn save(&self) -> WriteState {
        let copy = self.0.clone();
        Box::new(move |out| Ok(serde_json::to_writer(out, &copy)?))
    }

    fn load(&mut self, state: &mut dyn Read) -> Result<(), Box<dyn Error>> {
        self.0 = serde_json::from_reader(state)?;
        Ok(())
    }
}

pub fn run_script<T>(test: impl FnOnce(&mut ServiceTest<Script>) -> T) -> T {
    ServiceTest::run("script", Script::default, test)
}
