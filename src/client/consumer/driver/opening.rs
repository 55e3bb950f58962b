//! Waits for the leader's first assignment, and for the first subscription.
//!
//! So the call that opens a consumer already reports a refusal or deleted events. Meanwhile the driver opens the assigned partitions in the
//! cluster, stores the start of new partitions, and moves the readers to the positions. The `Requester` only reads positions.
//!
//! If another program works, this program *stands by*. A [`Standby`] then records how far this process reads the consumer's outputs. That
//! shows after a takeover whether the program has built its state too early.

use std::sync::Arc;
use std::time::Duration;

use tercet_core::entry::PARTITIONS;

use super::Driver;
use crate::consumer::readers::Readers;
use crate::consumer::standby::Standby;
use crate::error::Error;
use crate::requests::queue::TURN_MAX;
use crate::requests::single::Requester;

/// The interval in which a worker asks whether another one has stored the start of a new consumer.
const CREATION_INTERVAL: Duration = Duration::from_millis(20);

impl Driver {
    /// Returns when the program has its consumer. `standby` is called, and its result returned, if another program works.
    pub fn wait_until_open(
        &mut self,
        readers: &mut Readers,
        requester: &mut Requester,
        standby: impl FnOnce() -> Arc<Standby>,
    ) -> Result<Option<Arc<Standby>>, Error> {
        self.wait_for_assignment()?;
        if self.engine().start.is_some() {
            self.wait_for_creation(requester)?;
        }
        self.wait_for_subscription(readers)?;
        // The consumer is open, so from now on a node that refuses it only counts as unreachable.
        self.leader.tolerate_refusals();
        self.engine_mut().requests.worker_mut().end_creation();
        let stands_by = !self.worker().is_shared() && self.engine().open_partitions() == 0;
        // A state in a table is read again after a takeover, so only a state in memory needs the check of `Standby`.
        if !stands_by || self.engine().state.is_some() {
            return Ok(None);
        }
        let standby = standby();
        self.standby = Arc::downgrade(&standby);
        Ok(Some(standby))
    }

    /// Waits until the assigned partitions are open, or another program is known to have some.
    fn wait_for_assignment(&mut self) -> Result<(), Error> {
        let deadline = self.leader.deadline_after(self.cluster().timeout);
        loop {
            self.follow()?;
            let left = self.leader.until(deadline);
            // A new leader knows only after a while that there is no other program.
            let is_decided =
                self.engine().open_partitions() != 0 || self.worker().other().is_some() || left.is_zero();
            let leader = &mut self.leader;
            if !leader.is_allowed() {
                leader.check_allowed(Duration::MAX)?;
            } else if is_decided && leader.is_idle() {
                return Ok(());
            }
            let until_decided = Some(left).filter(|left| !left.is_zero()).unwrap_or(TURN_MAX);
            leader.wait_for_answers(until_decided.min(leader.until_not_allowed()))?;
        }
    }

    /// Waits until all partitions have a position, whoever has them. If some began later, they would lack events.
    ///
    /// The program then forgets its start. Otherwise it would create the consumer again after a deletion.
    fn wait_for_creation(&mut self, requester: &mut Requester) -> Result<(), Error> {
        let deadline = self.leader.deadline_after(self.cluster().timeout);
        let name = self.worker().name().to_owned();
        while !self.is_created(requester, &name)? {
            if self.leader.until(deadline).is_zero() {
                let text = format!("another worker has not stored where consumer '{name}' starts; try again");
                return Err(Error::NotReady { text });
            }
            self.leader.turn(CREATION_INTERVAL)?;
            self.follow()?;
        }
        self.engine_mut().start = None;
        Ok(())
    }

    fn is_created(&self, requester: &mut Requester, name: &str) -> Result<bool, Error> {
        if self.worker().is_shared() {
            return Ok(requester.positions_of(name)?.len() >= PARTITIONS);
        }
        let has_stored_start = self.engine().open_partitions() != 0 && self.leader.is_idle();
        Ok(has_stored_start || requester.position_of(name)?.is_some())
    }

    /// Waits until a node accepts the subscription, so that opening the consumer already reports deleted events.
    fn wait_for_subscription(&mut self, readers: &mut Readers) -> Result<(), Error> {
        self.arrange(readers);
        while readers.front().is_subscribing() {
            if let Err(error) = readers.front_mut().receive(TURN_MAX) {
                self.explain_gap(readers, error, Duration::MAX)?;
                // The missing events don't stop this consumer. Its first call subscribes again.
                readers.pause(&mut self.engine_mut().partitions);
            }
        }
        Ok(())
    }
}
