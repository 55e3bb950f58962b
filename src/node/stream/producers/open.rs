//! Decides whether a producer's name can be opened, and which producer the leader deletes to make space for it.
//!
//! The numbers of active producers and of names are limited. The leader must decide before it appends the entry, so the counts of
//! the committed table are not enough. They are corrected by the uncommitted changes, and by the producers that are due to
//! expire. This file changes nothing.
//!
//! Opening a name creates its producer, or increases its epoch. `overlay` has the uncommitted changes, and `tail()` has the limits
//! and the log time at the end of the log. An *anonymous* producer has a random name that will not be used again.

use tercet_core::base::ids::{Epoch, ProducerId};
use tercet_core::entry::OpenProducer;
use thiserror::Error;

use super::Producers;
use crate::stream::log_state::LogState;
use crate::stream::producer_table::{EXPIRED_PER_ENTRY_MAX, Producer};

/// The expected result of opening a name.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct OpenPlan {
    /// The existing producer. `None`: a new producer, whose id is the index of the entry.
    pub existing: Option<ProducerId>,
    pub epoch: Epoch,
}

/// Why a name cannot be opened.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Error)]
pub enum OpenError {
    #[error(
        "{limit} producers are active, the maximum (`producers.max`); retry when idle producers have expired, or delete one \
         with `tercet producer delete`"
    )]
    TooMany { limit: u32 },
    #[error(
        "at most {limit} producer names can be stored (`producers.names_max`); delete old ones with \
         `tercet producer delete` or `tercet consumer delete`. A shared consumer needs 64 names"
    )]
    TooManyNames { limit: u32 },
}

impl Producers {
    /// The result of an `open_producer` entry at the end of the log. The caller must check that a publisher doesn't open a consumer's
    /// name, or the reverse.
    ///
    /// The leader must not append the entry if this returns an error.
    pub fn check_open<'a>(&self, open: impl Into<OpenProducer<'a>>) -> Result<OpenPlan, OpenError> {
        let open = open.into();
        let plan = self.plan_open(open.name)?;
        if self.tail().remembers_names() {
            self.check_limits(plan.existing, open.has_position())?;
        }
        Ok(plan)
    }

    /// Checks the limits if expired names are kept. Only leaders check them; an appended entry is always applied. Consumers
    /// count only as names.
    fn check_limits(&self, existing: Option<ProducerId>, is_consumer: bool) -> Result<(), OpenError> {
        let log_state = self.tail();
        // Opening an active producer again increases neither count.
        if existing.is_some_and(|id| self.is_active(id)) {
            return Ok(());
        }

        let mut active = self.table.active_count();
        let mut known = self.table.len();
        let active_max = log_state.producers_max as usize;
        let known_max = log_state.names_max as usize;
        let modified = self.overlay.modified();
        // Far from the limits, it is enough to count each changed producer as a new one.
        if active + modified.len() < active_max && known + modified.len() < known_max {
            return Ok(());
        }

        // Near a limit, count exactly: replace each changed producer's committed state by its state at the end of the log.
        for (id, pending) in modified {
            let before = self.table.get(id);
            let was_active = before.is_some_and(Producer::is_active);
            let exists = !pending.is_deleted && log_state.is_known(pending.last_active_ns);
            active = active + usize::from(exists && !pending.is_consumer) - usize::from(was_active);
            known = known + usize::from(exists) - usize::from(before.is_some());
        }

        // Idle producers count as active until an entry marks them as expired, but their places are already free.
        let surplus = if is_consumer { 0 } else { (active + 1).saturating_sub(active_max) };
        let idle = self.table.longest_idle().take_while(|idle| !log_state.is_active(idle.last_active_ns));
        let expiring = idle.filter(|idle| self.overlay.get(idle.id).is_none());
        if expiring.take(surplus).count() < surplus {
            return Err(self.too_many_error(log_state));
        }
        if existing.is_none() && known >= known_max {
            return Err(OpenError::TooManyNames { limit: log_state.names_max });
        }
        Ok(())
    }

    /// Chooses the producer that the leader deletes after this refusal, to make space. Only publishers without events and expired anonymous
    /// publishers qualify. Expired ones come first, then those that are idle for the longest time. `None`: no producer qualifies.
    pub fn find_dispensable(&self, refusal: OpenError) -> Option<ProducerId> {
        let log_state = self.tail();
        if !log_state.remembers_names() {
            return None;
        }
        let is_unchanged = |id: &ProducerId| self.overlay.get(*id).is_none();
        if matches!(refusal, OpenError::TooMany { .. }) {
            // An expired producer doesn't count as active, so deleting it would not help.
            return self.table.dispensable_since(log_state.oldest_active_ns()).find(is_unchanged);
        }

        // These producers are not marked as expired yet. The next entries will do that.
        let expiring = self.table.longest_idle().take(EXPIRED_PER_ENTRY_MAX);
        let expiring = expiring.take_while(|idle| !log_state.is_active(idle.last_active_ns));
        // The configuration that begins to keep expired names may be uncommitted. Applying it will make all producers anonymous.
        let are_all_anonymous = !self.table.log_state.remembers_names();
        let is_anonymous = |id: &ProducerId| {
            are_all_anonymous || self.table.get(*id).is_some_and(|producer| producer.is_anonymous)
        };
        let expiring = expiring.map(|idle| idle.id).filter(is_anonymous);
        let expired = self.table.dispensable_expired().chain(expiring);
        expired.chain(self.table.dispensable_since(0)).find(is_unchanged)
    }

    /// Predicts what `ProducerTable::open` will do when an `open_producer` entry with this name is applied.
    pub(super) fn plan_open(&self, name: &str) -> Result<OpenPlan, OpenError> {
        let known = self.overlay.created_id(name).or_else(|| self.table.id_of(name));
        if let Some(id) = known
            && let Some(tail) = self.tail_view(id)
        {
            let epoch = Epoch(tail.epoch.0.saturating_add(1));
            return Ok(OpenPlan { existing: Some(id), epoch });
        }
        let fresh = OpenPlan { existing: None, epoch: Epoch(1) };
        let log_state = self.tail();
        // If expired names are kept, applying never fails: `check_limits` enforces the limits before the entry is appended.
        if log_state.remembers_names() {
            return Ok(fresh);
        }

        // Otherwise the table refuses a name beyond `producers_max`. `surplus` is the number of producers that must go first.
        let count = self.table.len() + self.overlay.created().count();
        let surplus = (count + 1).saturating_sub(log_state.producers_max as usize);
        // Expired producers do not count, because applying the entry removes them first.
        let expired_created =
            self.overlay.created().filter(|pending| !log_state.is_known(pending.last_active_ns)).count();
        let surplus = surplus.saturating_sub(expired_created);
        let expired = self
            .table
            .longest_idle()
            .take_while(|idle| !log_state.is_known(idle.last_active_ns))
            .filter(|idle| self.tail_view(idle.id).is_none())
            .take(surplus)
            .count();
        if expired == surplus { Ok(fresh) } else { Err(self.too_many_error(log_state)) }
    }

    pub(super) fn too_many_error(&self, log_state: &LogState) -> OpenError {
        OpenError::TooMany { limit: log_state.producers_max }
    }
}
