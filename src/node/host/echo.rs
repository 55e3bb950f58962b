//! The service of the nodes that `tercet bench --call` starts.

use std::error::Error;
use std::io::Read;

use tercet_client::{Outputs, Service, StoredEvent, WriteState};

/// Replies to each call with the beginning of its body, as the service in `perf/aeron` does.
#[derive(Default)]
pub struct Echo;

impl Echo {
    pub const NAME: &str = "bench.echo";
    const REPLY_BYTES_MAX: usize = 8;
}

impl Service for Echo {
    fn apply(&mut self, event: StoredEvent<'_>, outputs: &mut Outputs) -> Result<(), Box<dyn Error>> {
        Ok(outputs.reply(&event.body[..event.body.len().min(Self::REPLY_BYTES_MAX)])?)
    }

    fn query(&self, request: &[u8]) -> Vec<u8> {
        request.to_vec()
    }

    fn save(&self) -> WriteState {
        Box::new(|_| Ok(()))
    }

    fn load(&mut self, _: &mut dyn Read) -> Result<(), Box<dyn Error>> {
        Ok(())
    }
}
