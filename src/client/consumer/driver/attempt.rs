//! The calls that give events to the program and take them back. The engine decides, and this file moves the readers and sends the requests.

use std::sync::Arc;
use std::time::Duration;

use super::{Driver, Mode};
use crate::consumer::engine::{Admission, Cause, Deadline, Size, Verdict};
use crate::consumer::outputs::Outputs;
use crate::consumer::readers::{Found, Readers};
use crate::error::Error;
use crate::subscriber::{KeptEvent, StoredEvent};

impl Driver {
    /// Finds the event for `Consumer::next`, and counts it as returned.
    pub fn next(&mut self, readers: &mut Readers, deadline: Deadline) -> Result<Option<Found>, Error> {
        self.engine_mut().put_back_attempt();
        // `true`: `next` counts no attempts, so a failed event needs no pause.
        let Some(found) = self.find_event(readers, deadline, true)? else {
            return self.receive(readers).map(|()| None);
        };
        self.engine_mut().return_event(found);
        Ok(Some(found))
    }

    /// Begins an attempt, and returns its first event. `None`: the time is over, or a waker has ended the wait.
    pub fn begin(
        &mut self,
        readers: &mut Readers,
        size: Size,
        deadline: Deadline,
    ) -> Result<Option<Found>, Error> {
        // Each offset is below `u64::MAX`, so all events that `next` has returned are done.
        self.engine_mut().finish_returned(u64::MAX);
        if self.engine().has_attempt() {
            let text = "the program has called neither `commit` nor `fail`, for example because of a panic";
            self.fail(readers, text, false)?;
        }
        self.engine_mut().request_events(size);
        if !self.collect(readers, size, deadline)? {
            return self.receive(readers).map(|()| None);
        }
        Ok(Some(self.engine_mut().begin()))
    }

    /// The empty outputs of the event at this place of the attempt.
    pub fn outputs_of(&self, place: usize, event: &StoredEvent<'_>) -> Outputs {
        self.engine().outputs_of(place, event).with_system(Arc::clone(&self.cluster().system))
    }

    /// The events of the batch that has just begun.
    pub fn take_batch(&mut self) -> (Vec<KeptEvent>, Vec<Outputs>) {
        let copies = self.engine_mut().take_batch();
        let events = copies.iter().filter_map(KeptEvent::event);
        let outputs = events.enumerate().map(|(place, event)| self.outputs_of(place, &event)).collect();
        (copies, outputs)
    }

    /// Holds events until an attempt can begin. False: the time is over, or a waker has ended the wait.
    fn collect(&mut self, readers: &mut Readers, size: Size, deadline: Deadline) -> Result<bool, Error> {
        loop {
            // Collecting takes time, so the lease and the partitions are checked again before the program gets the batch.
            if self.engine().has_complete_batch() {
                self.update()?;
                if self.leader.take_woken() || !self.wait_for_needed_answers(deadline)? {
                    return Ok(false);
                }
                if self.engine().holds_foreign_event() || !self.leader.is_allowed() {
                    self.engine_mut().put_back();
                } else if !self.engine().is_draining() {
                    return Ok(true);
                }
                continue;
            }

            let due = self.engine().batch_due();
            let Some(found) =
                self.find_event(readers, due.map_or(deadline, |due| due.min(deadline)), false)?
            else {
                if self.leader.was_woken() || due.is_none_or(|due| !self.leader.until(due).is_zero()) {
                    return Ok(false);
                }
                self.engine_mut().complete_batch();
                continue;
            };
            if self.leader.take_woken() {
                return Ok(false);
            }

            match self.engine_mut().admit(found, size) {
                Admission::Later => {}
                Admission::AfterAnswers => self.leader.turn(Duration::ZERO)?,
                Admission::Pause => self.pause(readers, found)?,
                Admission::GiveUp => {
                    self.give_up(
                        readers,
                        found,
                        Cause::Crash,
                        "the program ended before the event was done",
                    )?;
                }
                Admission::Held => {
                    let Some(wait) = size.wait else { return Ok(true) };
                    let copy = readers.copy_event(found).expect("the reader has found it");
                    let due = due.unwrap_or_else(|| self.leader.deadline_after(wait));
                    readers.pass(found, &mut self.engine_mut().partitions);
                    self.engine_mut().add_copy(copy, due);
                }
            }
        }
    }

    /// The attempt ends. False: the consumer's table could not be read, so the attempt doesn't count, even if the handler ignored the
    /// error.
    fn end_attempt(&mut self) -> Result<bool, Error> {
        self.leader.check().and_then(|()| self.follow()).inspect_err(|_| self.engine_mut().put_back())?;
        let Some(error) = self.engine().state.as_ref().and_then(|state| state.take_failure()) else {
            return Ok(true);
        };
        self.abandon().and_then(|()| self.tolerate(error)).map(|()| false)
    }

    /// The caller has checked the outputs.
    pub fn commit(
        &mut self,
        readers: &mut Readers,
        all: impl IntoIterator<Item = Outputs>,
    ) -> Result<(), Error> {
        if !self.end_attempt()? {
            return Ok(());
        }
        let engine = self.engine_mut();
        // The readers have passed a batch's events already.
        if let Some(found) = engine.own_event() {
            readers.pass(found, &mut engine.partitions);
        }
        let due = engine.commit(all);
        self.leader.send_soon(due)
    }

    /// A single event comes again after a pause, or becomes a dead letter. The events of a batch come again in smaller ones.
    pub fn fail(&mut self, readers: &mut Readers, error: &str, is_rejected: bool) -> Result<(), Error> {
        if !self.engine().has_attempt() {
            return Err(Error::NotBegun);
        }
        if !self.end_attempt()? {
            return Ok(());
        }
        let now_ns = self.leader.now_ns();
        match self.engine_mut().fail(error, is_rejected, now_ns) {
            Verdict::Repeat => Ok(()),
            Verdict::Pause(found) => self.pause(readers, found),
            Verdict::GiveUp(found, cause) => self.give_up(readers, found, cause, error),
        }
    }

    fn copy_of(&mut self, readers: &Readers, found: Found) -> KeptEvent {
        let copy = self.engine_mut().take_copy().or_else(|| readers.copy_event(found));
        copy.expect("the reader or the batch has the event")
    }

    fn pause(&mut self, readers: &mut Readers, found: Found) -> Result<(), Error> {
        let copy = self.copy_of(readers, found);
        let now_ns = self.leader.now_ns();
        let due = self.engine_mut().pause(found, now_ns);
        readers.pass(found, &mut self.engine_mut().partitions);
        readers.keep(found.partition, copy);
        self.leader.send_soon(due)
    }

    fn give_up(
        &mut self,
        readers: &mut Readers,
        found: Found,
        cause: Cause,
        error: &str,
    ) -> Result<(), Error> {
        let copy = self.copy_of(readers, found);
        let event = copy.event().expect("it was checked");
        let is_named = readers.front().filter().names(event.topic);
        let unix_ns = self.cluster().system.unix_ns();
        let engine = self.engine_mut();
        let dead_letter = engine
            .write_dead_letter(found, &event, is_named, error, unix_ns)
            .inspect_err(|_| engine.put_back())?;
        readers.pass(found, &mut engine.partitions);
        let due = engine.give_up(found, cause, dead_letter);
        self.leader.send_soon(due)
    }

    /// The current attempt doesn't count. If there is none, the last failure of each partition doesn't count.
    pub fn abandon(&mut self) -> Result<(), Error> {
        self.engine_mut().abandon();
        if self.mode == Mode::Released {
            return Ok(());
        }
        self.follow()?;
        self.store_all();
        self.leader.turn(Duration::ZERO)
    }

    /// The program's events aren't done, and have not failed.
    pub fn give_back(&mut self) -> Result<(), Error> {
        // No offset is below zero, so the last event that `next` has returned comes again.
        self.engine_mut().finish_returned(0);
        if self.engine().has_attempt() { self.abandon() } else { Ok(()) }
    }
}
