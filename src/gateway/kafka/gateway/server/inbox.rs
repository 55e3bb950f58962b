//! Collects the bytes of one connection until a request is complete.
//!
//! A request begins with its length. If that alone reserved the memory, a few bytes from each of many clients could use it up. So a
//! request gets a share of the gateway's budget only after its first 64 KiB have arrived.

use std::io::{self, Read};
use std::time::{Duration, Instant};

use tercet_core::base::units::size_text;

use crate::budget::{Budget, Share};

/// This much of a request needs no share of the budget.
pub const SMALL_BYTES: usize = 64 << 10;
/// A request must be complete this long after its first byte.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The text continues 'the client sent'.
#[derive(Debug, thiserror::Error)]
pub enum InboxError {
    #[error("no request of Kafka (it looks like {protocol}); {advice}")]
    OtherProtocol { protocol: &'static str, advice: &'static str },
    #[error("a request of {bytes} bytes, but the limit is {}; send smaller ones", size_text(*limit as u64))]
    TooLarge { bytes: usize, limit: usize },
    #[error("only a part of a request within {TIMEOUT:?}; check the network")]
    TooSlow,
    #[error(
        "bytes that are not valid in TLS 1.3 ({0}); check that it trusts the certificate of --listen-cert"
    )]
    Tls(io::Error),
    #[error("nothing more")]
    Closed,
}

pub enum Received {
    Request(Vec<u8>, Option<Share>),
    /// Wait until the socket is readable.
    Nothing,
    /// Try again after a pause.
    NoMemory,
}

#[derive(Default)]
pub struct Inbox {
    length: [u8; 4],
    bytes: Vec<u8>,
    /// The bytes received so far, including those of the length.
    received: usize,
    /// The request's part of the memory budget. `None` while `SMALL_BYTES` are enough.
    share: Option<Share>,
    /// When `TIMEOUT` began: at the first wait for more bytes of this request, or at the last wait for memory.
    started: Option<Instant>,
}

impl Inbox {
    pub fn receive(
        &mut self,
        socket: &mut impl Read,
        limit: usize,
        budget: &Budget,
    ) -> Result<Received, InboxError> {
        loop {
            let space = match self.received.checked_sub(self.length.len()) {
                None => &mut self.length[self.received..],
                Some(filled) => {
                    let length = self.check_length(limit)?;
                    if filled == length {
                        let Self { bytes, share, .. } = std::mem::take(self);
                        return Ok(Received::Request(bytes, share));
                    }
                    if filled == self.bytes.len() && !self.grow(length, budget) {
                        // The gateway lacks memory, so this wait doesn't count towards the client's timeout.
                        self.started = Some(Instant::now());
                        return Ok(Received::NoMemory);
                    }
                    &mut self.bytes[filled..]
                }
            };
            match socket.read(space) {
                Ok(0) => return Err(InboxError::Closed),
                Ok(count) => self.received += count,
                Err(error) => return self.handle_read_error(error),
            }
        }
    }

    /// Enlarges the buffer: first to the small size, then to the whole request. False: the budget has no space now.
    fn grow(&mut self, length: usize, budget: &Budget) -> bool {
        if self.bytes.is_empty() {
            self.bytes = vec![0; length.min(SMALL_BYTES)];
            return true;
        }
        let mut share = budget.empty_share();
        self.share = share.resize(length).then_some(share);
        if self.share.is_some() {
            self.bytes.resize(length, 0);
        }
        self.share.is_some()
    }

    fn handle_read_error(&mut self, error: io::Error) -> Result<Received, InboxError> {
        match error.kind() {
            io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted => {
                if self.received == 0 {
                    return Ok(Received::Nothing);
                }
                let started = self.started.get_or_insert_with(Instant::now);
                let is_late = started.elapsed() > TIMEOUT;
                if is_late { Err(InboxError::TooSlow) } else { Ok(Received::Nothing) }
            }
            io::ErrorKind::InvalidData => Err(InboxError::Tls(error)),
            _ => Err(InboxError::Closed),
        }
    }

    /// Returns the request's length. The first bytes of TLS and HTTP look like a huge length, so they get a more helpful error.
    fn check_length(&self, limit: usize) -> Result<usize, InboxError> {
        let bytes = u32::from_be_bytes(self.length) as usize;
        match self.length {
            _ if bytes <= limit => Ok(bytes),
            [0x16, 0x03, ..] => Err(InboxError::OtherProtocol {
                protocol: "TLS",
                advice: "turn that off, or add --listen-cert",
            }),
            [first @ .., _] if first.iter().all(u8::is_ascii_uppercase) => {
                Err(InboxError::OtherProtocol { protocol: "HTTP", advice: "use `tercet web` for that" })
            }
            _ => Err(InboxError::TooLarge { bytes, limit }),
        }
    }
}
