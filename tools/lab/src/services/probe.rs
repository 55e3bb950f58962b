//! A service for measurements. It ignores all topics except its own.

use std::cell::RefCell;
use std::error::Error;
use std::io::{self, Read, Write};
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use super::ledger::read_numbers;
use tercet::{Event, Outputs, Service, StoredEvent};

pub const PROBE: &str = "probe";
/// It notes how old these events are.
pub const TIMED: &str = "probe.timed";
/// It answers these with an output that has their timestamp.
pub const PING: &str = "probe.ping";
pub const PONG: &str = "probe.pong";
/// Its state grows by this many MiB.
pub const GROW: &str = "probe.grow";
/// The allocator returns such large blocks to the system. So a repeated `load` gets new memory, like a node that starts.
const LOADED_BLOCK_BYTES: usize = 64 << 20;

#[derive(Default)]
pub struct Probe {
    /// Shared with a save, so that the copy takes no time.
    blocks: Vec<Arc<Vec<u8>>>,
    ages_ns: RefCell<Vec<u64>>,
}

/// How long ago the publisher sent the event.
#[must_use]
pub fn age_ns(event: &StoredEvent<'_>) -> u64 {
    let now_ns = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos() as u64;
    now_ns.saturating_sub(event.timestamp_unix_ns)
}

impl Service for Probe {
    fn apply(&mut self, event: StoredEvent<'_>, outputs: &mut Outputs) -> Result<(), Box<dyn Error>> {
        match event.topic {
            TIMED => self.ages_ns.get_mut().push(age_ns(&event)),
            PING => outputs.send(Event::new(PONG, "").with_timestamp_unix_ns(event.timestamp_unix_ns))?,
            GROW => {
                let [count] = read_numbers(event.body).ok_or("not a number")?;
                self.blocks.extend((0..count).map(|_| Arc::new(vec![7; 1 << 20])));
            }
            _ => {}
        }
        Ok(())
    }

    /// The median age in nanoseconds since the last query.
    fn query(&self, _request: &[u8]) -> Vec<u8> {
        let mut ages_ns = self.ages_ns.take();
        ages_ns.sort_unstable();
        ages_ns.get(ages_ns.len() / 2).unwrap_or(&0).to_string().into_bytes()
    }

    fn save(&self) -> Box<dyn FnOnce(&mut dyn Write) -> io::Result<()> + Send> {
        let blocks = self.blocks.clone();
        Box::new(move |out| blocks.iter().try_for_each(|block| out.write_all(block)))
    }

    fn load(&mut self, state: &mut dyn Read) -> Result<(), Box<dyn Error>> {
        loop {
            let mut block = Vec::with_capacity(LOADED_BLOCK_BYTES);
            if state.take(LOADED_BLOCK_BYTES as u64).read_to_end(&mut block)? == 0 {
                return Ok(());
            }
            self.blocks.push(Arc::new(block));
        }
    }
}
