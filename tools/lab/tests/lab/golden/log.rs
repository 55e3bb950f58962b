//! The log of a node, in memory or on disk. `tercet::raft` knows only the terms of entries; here are the contents too.

use tercet::base::ids::{EntryId, LogIndex, Term};
use tercet::raft::{Membership, MembershipLog, TermRuns};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Contents {
    Config(Membership),
    /// The first entry of a leader's term.
    Noop,
    Event(String),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Slot {
    pub term: Term,
    pub contents: Contents,
}

/// The entries after `base`. `begins_with` is the configuration at `base`, whose entry may be trimmed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Log {
    pub base: EntryId,
    pub slots: Vec<Slot>,
    begins_with: (LogIndex, Membership),
}

impl Log {
    /// The log of a formatted node: one entry with the configuration.
    pub fn formatted(membership: Membership) -> Self {
        let slot = Slot { term: Term(1), contents: Contents::Config(membership.clone()) };
        Self { base: EntryId::ZERO, slots: vec![slot], begins_with: (LogIndex(1), membership) }
    }

    pub fn behind(base: EntryId, begins_with: (LogIndex, Membership)) -> Self {
        Self { base, slots: Vec::new(), begins_with }
    }

    pub fn last(&self) -> EntryId {
        let term = self.slots.last().map_or(self.base.term, |slot| slot.term);
        EntryId::new(term, self.base.index.plus(self.slots.len() as u64))
    }

    pub fn get(&self, index: LogIndex) -> Option<&Slot> {
        let at = index.get().checked_sub(self.base.index.get() + 1)?;
        self.slots.get(at as usize)
    }

    pub fn range(&self, first: LogIndex, last: LogIndex) -> Vec<Slot> {
        let indexes = (first.get()..=last.get()).map(LogIndex);
        indexes.filter_map(|index| self.get(index).cloned()).collect()
    }

    pub fn truncate(&mut self, first_removed: LogIndex) {
        let keep = first_removed.get() - self.base.index.get() - 1;
        self.slots.truncate(keep as usize);
    }

    pub fn trim(&mut self, last_removed: LogIndex) {
        let Some(term) = self.get(last_removed).map(|slot| slot.term) else { return };
        self.begins_with = self.config_at(last_removed);
        self.slots.drain(..(last_removed.get() - self.base.index.get()) as usize);
        self.base = EntryId::new(term, last_removed);
    }

    /// The configuration at `index`, and the index of its entry.
    pub fn config_at(&self, index: LogIndex) -> (LogIndex, Membership) {
        let configs = self.configs().into_iter().rev();
        let mut known = configs.filter(|(at, _)| *at <= index);
        known.next().unwrap_or_else(|| self.begins_with.clone())
    }

    fn configs(&self) -> Vec<(LogIndex, Membership)> {
        let numbered = self.slots.iter().zip(1..);
        let config = |(slot, at): (&Slot, u64)| match &slot.contents {
            Contents::Config(membership) => Some((self.base.index.plus(at), membership.clone())),
            _ => None,
        };
        numbered.filter_map(config).collect()
    }

    pub fn memberships(&self) -> MembershipLog {
        let (index, membership) = self.begins_with.clone();
        let mut log = MembershipLog::new(index, membership);
        for (at, membership) in self.configs().into_iter().filter(|(at, _)| *at > index) {
            log.push(at, membership);
        }
        log
    }

    pub fn runs(&self) -> TermRuns {
        let mut runs = TermRuns::after(self.base);
        for slot in &self.slots {
            runs.push(slot.term);
        }
        runs
    }
}
