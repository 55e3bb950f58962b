//! The variants can get more fields, so only this crate can name all of them. The other crates of Tercet make their errors here.

use std::time::Duration;

use super::Error;

#[doc(hidden)]
impl Error {
    pub const fn not_ready(text: String) -> Self {
        Self::NotReady { text }
    }

    pub const fn conflict(text: String) -> Self {
        Self::Conflict { text }
    }

    pub const fn needs_choice(text: String) -> Self {
        Self::NeedsChoice { text }
    }

    pub const fn needs_upgrade(text: String) -> Self {
        Self::NeedsUpgrade { text }
    }

    pub const fn unknown_letter(text: String) -> Self {
        Self::UnknownLetter { text }
    }

    pub const fn no_progress(waiting: usize, waited: Duration) -> Self {
        Self::NoProgress { waiting, waited }
    }

    pub const fn id_reused(id: Vec<u8>, sequence: u64, offset: Option<u64>) -> Self {
        Self::IdReused { id, sequence, offset }
    }

    pub const fn rejected(sequence: u64, offset: Option<u64>, text: String) -> Self {
        Self::Rejected { sequence, offset, text }
    }

    pub const fn reply_forgotten(sequence: u64, offset: Option<u64>) -> Self {
        Self::ReplyForgotten { sequence, offset }
    }

    pub const fn unreachable(server: std::net::SocketAddr, text: String) -> Self {
        Self::Unreachable { server, text }
    }

    pub const fn tables_full(text: String) -> Self {
        Self::TablesFull { text }
    }

    pub const fn unknown_result(reason: Box<Self>) -> Self {
        Self::UnknownResult { reason }
    }
}
