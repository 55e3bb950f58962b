//! A client that backs up the cluster while it runs, as `tercet backup` does. It reads from any node, and continues at
//! another one after a failure.

use std::path::Path;

use super::link::Link;
use crate::sim::disk::SimDisk;
use crate::sim::net::SimNet;
use crate::sim::node::{DATA_DIR, client_address};
use crate::sim::report::Violation;
use tercet::backup::{NewLog, read_options};
use tercet::base::clock::NS_PER_MS;
use tercet::base::ids::{ClusterId, EntryId, Incarnation, LogIndex, NodeId};
use tercet::base::prng::Prng;
use tercet::entry::Entry;
use tercet::lifecycle::{NO_NODE, NodeFailure};
use tercet::log::{Checkpoint, Identity};
use tercet::protocol::client::{ClientHelloReply, ClientMessage, CopyKind, Purpose, ServerMessage};

enum Step {
    Continue,
    /// Send the next request, after a pause.
    Next,
    Leave,
}

pub struct Backup {
    nodes: u16,
    net: SimNet,
    prng: Prng,
    link: Option<Link>,
    request_id: u64,
    is_asking: bool,
    deadline_ns: u64,
    /// Without a gap.
    entries: Vec<Entry>,
    /// The state, if retention has deleted the first entries.
    checkpoint: Option<Checkpoint>,
    image: Vec<u8>,
}

impl Backup {
    #[must_use]
    pub fn new(nodes: u16, net: SimNet, mut prng: Prng) -> Self {
        let deadline_ns = prng.between(1, 5_000) * NS_PER_MS;
        Self {
            nodes,
            net,
            prng,
            link: None,
            request_id: 0,
            is_asking: false,
            deadline_ns,
            entries: Vec::new(),
            checkpoint: None,
            image: Vec::new(),
        }
    }

    #[must_use]
    pub const fn next_due_ns(&self) -> u64 {
        self.deadline_ns
    }

    #[must_use]
    pub fn newest(&self) -> Option<EntryId> {
        self.entries.last().map(Entry::id)
    }

    /// The last copied entry, once the copy is complete up to there.
    #[must_use]
    pub fn last_index(&self) -> Option<LogIndex> {
        let last = self.entries.last()?.index();
        let is_complete = match &self.checkpoint {
            None => !self.needs_checkpoint(),
            Some(checkpoint) => checkpoint.id.index <= last,
        };
        is_complete.then_some(last)
    }

    /// Writes the copy to a new disk.
    ///
    /// # Errors
    /// The entries are not a valid log.
    pub fn write(&self, cluster_id: ClusterId) -> Result<SimDisk, NodeFailure> {
        let disk = SimDisk::new(0);
        let checkpoint = self.checkpoint.clone();
        let dir = Path::new(DATA_DIR);
        let identity = Identity { cluster_id, node_id: NO_NODE, incarnation: Incarnation(1) };
        let mut copy =
            NewLog::create(disk.clone(), dir, identity, read_options(), &self.entries[0], checkpoint)?;
        self.entries.iter().try_for_each(|entry| copy.append(entry.clone()))?;
        copy.finish()?;
        Ok(disk)
    }

    fn needs_checkpoint(&self) -> bool {
        self.checkpoint.is_none() && self.entries.first().is_some_and(|first| first.index() > LogIndex(1))
    }

    /// Handles a reply and sends a request if one is due.
    ///
    /// # Errors
    /// The node sent an invalid message, or an entry that doesn't continue the copy.
    pub fn turn(&mut self, now_ns: u64) -> Result<(), Violation> {
        if self.link.is_none() {
            if now_ns >= self.deadline_ns {
                let node = NodeId(1 + self.prng.below(u64::from(self.nodes)) as u16);
                self.link = Link::dial(&mut self.net, client_address(node), Purpose::Control);
                self.is_asking = true;
                self.deadline_ns = now_ns + self.net.client_timeout_ns();
            }
            return Ok(());
        }
        let mut leave = !self.link.as_mut().is_some_and(Link::pump);
        while let Some(mut link) = self.link.take() {
            let step = link.next(|message| self.take(&message));
            self.link = Some(link);
            match step.map_err(|what| Violation::new("nodes send valid messages", what))? {
                Some(Ok(Step::Continue)) => {}
                Some(Ok(Step::Next)) => {
                    self.is_asking = false;
                    self.deadline_ns = now_ns + self.prng.below(40 * NS_PER_MS);
                }
                Some(Ok(Step::Leave)) => leave = true,
                Some(Err(what)) => return Err(Violation::new("backups have the committed log", what)),
                None => break,
            }
        }
        if leave || (self.is_asking && now_ns >= self.deadline_ns) {
            self.link = None;
            self.deadline_ns = now_ns + self.prng.between(NS_PER_MS, 50 * NS_PER_MS);
        } else if now_ns >= self.deadline_ns {
            self.ask(now_ns);
        }
        Ok(())
    }

    fn ask(&mut self, now_ns: u64) {
        self.is_asking = true;
        self.deadline_ns = now_ns + self.net.client_timeout_ns();
        self.request_id += 1;
        let (what, from) = if self.needs_checkpoint() {
            (CopyKind::Checkpoint, self.image.len() as u64)
        } else {
            (CopyKind::Log, self.entries.last().map_or(1, |last| last.index().next().0))
        };
        if let Some(link) = &mut self.link {
            link.send(&ClientMessage::Copy { request_id: self.request_id, what, from });
            link.pump();
        }
    }

    fn take(&mut self, message: &ServerMessage<'_>) -> Result<Step, String> {
        match message {
            ServerMessage::HelloReply(ClientHelloReply::Accept(_)) => Ok(Step::Next),
            ServerMessage::HelloReply(ClientHelloReply::Refuse { .. }) | ServerMessage::Goodbye { .. } => {
                Ok(Step::Leave)
            }
            ServerMessage::Copied { request_id, end, bytes } if *request_id == self.request_id => {
                if self.needs_checkpoint() {
                    self.add_part(*end, bytes);
                } else {
                    self.add_entries(Entry::decode_all(bytes).map_err(|error| error.to_string())?)?;
                }
                // Sometimes it continues at another node.
                Ok(if self.prng.chance(100_000) { Step::Leave } else { Step::Next })
            }
            _ => Ok(Step::Continue),
        }
    }

    fn add_part(&mut self, end: u64, bytes: &[u8]) {
        if bytes.is_empty() {
            // The state is not available now, or it was read from another node before.
            self.image.clear();
            return;
        }
        self.image.extend_from_slice(bytes);
        if self.image.len() as u64 >= end {
            let first = self.entries[0].index();
            let checkpoint = Checkpoint::decode(&std::mem::take(&mut self.image));
            // A node that is behind sends an older state.
            self.checkpoint = checkpoint.ok().filter(|checkpoint| checkpoint.id.index.next() >= first);
        }
    }

    fn add_entries(&mut self, entries: Vec<Entry>) -> Result<(), String> {
        for entry in entries {
            match self.entries.last() {
                Some(last) if entry.index() > last.index().next() => {
                    // Retention was faster, so the copy begins again.
                    self.entries.clear();
                    self.checkpoint = None;
                    self.image = Vec::new();
                }
                Some(last)
                    if entry.index() != last.index().next() || entry.header().prev_chain != last.chain() =>
                {
                    return Err(format!("{entry:?} was sent after {last:?}"));
                }
                _ => {}
            }
            self.entries.push(entry);
        }
        Ok(())
    }
}
