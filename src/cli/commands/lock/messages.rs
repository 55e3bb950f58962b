//! The messages between `tercet lock` and its guard, the child process that ends the user's command if the lock is lost.
//!
//! They are JSON on a Unix socket. Both processes run the same executable, so the format needs no version. A *boot time* is the
//! nanoseconds since the machine's start, including suspension.

use std::io::{BufReader, Write};
use std::os::unix::net::UnixStream;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// From `tercet lock` to the guard.
#[derive(Serialize, Deserialize, Clone, Copy)]
pub enum Order {
    /// The lock is held until this boot time.
    HeldUntil(u64),
    Lost,
    /// Pass this signal on. If a terminal has sent it to the whole process group, `typed_ns` is the boot time of its arrival.
    Signal {
        number: i32,
        typed_ns: Option<u64>,
    },
    /// The reply to [`CommandEnded`]. A signal for the group can end the command before its order arrives, so the guard waits for this.
    Finish {
        /// `tercet lock` has received a stop signal, so the guard also ends the processes that the command has left.
        has_stop: bool,
    },
}

/// From the guard to `tercet lock`: the command has ended while the lock was held.
#[derive(Serialize, Deserialize)]
pub struct CommandEnded {
    /// As from `waitpid`.
    pub status: i32,
}

/// Several threads can send, because each message is one small write.
pub fn send(mut socket: &UnixStream, message: impl Serialize) {
    let bytes = serde_json::to_vec(&message).expect("a message has only numbers");
    // If this fails, the other process has ended, and the reader of the socket notices that.
    let _ = socket.write_all(&bytes);
}

/// The messages until the other process ends.
pub fn receive<T: DeserializeOwned>(socket: &UnixStream) -> impl Iterator<Item = T> {
    serde_json::Deserializer::from_reader(BufReader::new(socket)).into_iter().map_while(Result::ok)
}
