//! What happens to the partitions when the program begins, finishes or fails a batch.

use super::Engine;
use crate::base::ids::Offset;
use crate::client::consumer::outputs::Outputs;
use crate::client::consumer::partitions::State;
use crate::client::consumer::readers::Found;
use crate::client::error::Error;
use crate::entry::partitions_in;

impl Engine {
    /// Whether the event has failed, alone or in a batch. The batch of a program that has crashed had at most `events_max` events.
    pub fn needs_own_attempt(&self, found: Found, events_max: usize) -> bool {
        let Found { partition, offset, .. } = found;
        let has_crashed = self.crashed & 1 << partition != 0 && self.events_since_crash < events_max;
        has_crashed || self.partitions.has_failed_before(partition, offset)
    }

    /// The event joins the batch.
    pub fn hold_event(&mut self, partition: usize, offset: Offset) {
        if self.partitions.running() == 0 {
            // The leader moves only partitions that aren't reported, and a batch can have all.
            self.worker_mut().set_running(1 << partition);
        }
        self.partitions.start_event(partition, offset);
    }

    /// Whether this program may still begin the events that it holds.
    pub fn has_running_partitions(&self) -> bool {
        let own = self.partitions.all_in(State::Open) & self.worker().lease().assigned();
        self.partitions.running() & !own == 0 && self.leader.is_allowed()
    }

    /// Like [`is_start_stored`](Self::is_start_stored), for the first event of each partition in the batch.
    pub fn is_batch_stored(&mut self) -> Result<bool, Error> {
        let mut is_stored = true;
        for partition in partitions_in(self.partitions.running()) {
            is_stored &= self.store_start(partition, self.partitions.position(partition));
        }
        self.wait_unless(is_stored)
    }

    /// The program gets the events at these places. Returns their outputs.
    pub fn begin_batch(&mut self, places: &[(usize, Offset)]) -> Vec<Outputs> {
        partitions_in(self.partitions.running())
            .for_each(|partition| self.partitions.set_attempts(partition, 1));
        let is_takeover = self.begin_takeover();
        places.first().into_iter().for_each(|(_, first)| self.note_event(*first));
        let outputs =
            |&(partition, offset)| self.leader.outputs_of(partition, offset, 0).with_takeover(is_takeover);
        places.iter().map(outputs).collect()
    }

    /// Each event is done, unless another program has taken over its partition.
    pub fn finish_batch(&mut self, events: impl Iterator<Item = (usize, Outputs)>) -> Result<(), Error> {
        if let Err(error) = self.leader.check().and_then(|()| self.follow()) {
            self.repeat_batch(&[]);
            return Err(error);
        }
        let (open, mut requested) = (self.partitions.all_in(State::Open), 0);
        for (partition, mut outputs) in events.filter(|(partition, _)| open & 1 << partition != 0) {
            outputs.renumber(self.leader.requests().advances()[partition].next_sequence());
            requested |= u64::from(self.add_finished(partition, outputs.before().0, outputs)) << partition;
        }
        self.note_success();
        self.end_events();
        if requested == 0 { Ok(()) } else { self.leader.send_soon(requested) }
    }

    /// The events of the batch come again. Those at `failed` come one by one.
    pub fn repeat_batch(&mut self, failed: &[(usize, Offset)]) {
        let running = self.partitions.running() & self.partitions.all_in(State::Open);
        partitions_in(running).for_each(|partition| self.partitions.set_attempts(partition, 0));
        failed.iter().for_each(|(partition, offset)| self.partitions.note_failed_batch(*partition, *offset));
        self.partitions.detach(running);
        self.end_events();
    }
}
