//! Decides whether the end of a consumer's program counts as a failed attempt at its current event.
//!
//! An event can crash its program, and becomes a dead letter after too many attempts. So a program stores an attempt before it handles
//! the event. But the event is not to blame if the program was replaced, had run for a while, or was waiting for the cluster. The leader
//! sees that from the connections, and then reports one attempt fewer to the next program.
//!
//! This state is only in the leader's memory, and an end that this leader has not seen doesn't count. A bad event then needs one more
//! crash, but an outage of the cluster never makes a dead letter.

use std::collections::BTreeMap;

use crate::agent::rings::commands::ConnectionId;
use crate::base::clock::NS_PER_S;
use crate::base::ids::{Epoch, Offset, ProducerId};

/// Only a crash within this time after the start counts. A program begins with the event that ended the last one, so a bad event crashes it
/// early.
const START_NS: u64 = 60 * NS_PER_S;
/// A program sends refused outputs again within this time.
const REFUSED_NS: u64 = 2 * NS_PER_S;

/// The program that was the last one to store a consumer's position.
struct Program {
    epoch: Epoch,
    connection: ConnectionId,
    /// The highest position that came with outputs since the consumer was last reset. It may be uncommitted.
    position: Offset,
    /// When the consumer was last opened, or else when this leader got its first request.
    opened_ns: u64,
    /// The connection has closed within `START_NS` after `opened_ns`, and not just after a refusal.
    has_died: bool,
    /// The program's last stored attempt can count. This becomes false if a successor opens the name while `has_died` is false.
    attempt_counts: bool,
}

/// The last program of each consumer. A new leader starts with none.
#[derive(Default)]
pub struct Programs {
    /// The last program, by the id of its consumer.
    all: BTreeMap<ProducerId, Program>,
    /// When outputs on each connection were last refused for now.
    refused_ns: BTreeMap<ConnectionId, u64>,
}

impl Programs {
    /// Another program opens the name. Returns whether the attempt that was stored last counts.
    pub fn open(&mut self, consumer: ProducerId, now_ns: u64) -> bool {
        let Some(last) = self.all.get_mut(&consumer) else { return false };
        // The result is stored, because the same attempt is judged again if the new program stores no position.
        last.attempt_counts &= last.has_died;
        last.opened_ns = now_ns;
        last.attempt_counts
    }

    /// A program stores a position. After a lost connection it continues on another one.
    pub fn note_request(
        &mut self,
        consumer: ProducerId,
        epoch: Epoch,
        connection: ConnectionId,
        now_ns: u64,
    ) {
        let new = |opened_ns| Program {
            epoch,
            connection,
            position: Offset::ZERO,
            opened_ns,
            has_died: false,
            attempt_counts: true,
        };
        let program = self.all.entry(consumer).or_insert_with(|| new(now_ns));
        if program.epoch != epoch {
            *program = new(program.opened_ns);
        }
        // Late requests of an old connection don't matter.
        if connection.generation >= program.connection.generation {
            program.connection = connection;
            program.has_died = false;
        }
    }

    /// The leader has taken outputs with this position.
    pub fn note_position(&mut self, consumer: ProducerId, position: Offset) {
        self.all.entry(consumer).and_modify(|program| program.position = program.position.max(position));
    }

    pub fn forget_position(&mut self, consumer: ProducerId) {
        self.all.entry(consumer).and_modify(|program| program.position = Offset::ZERO);
    }

    pub fn position_of(&self, consumer: ProducerId) -> Offset {
        self.all.get(&consumer).map_or(Offset::ZERO, |program| program.position)
    }

    /// Whether a program has sent a position of this consumer to this leader.
    pub fn has_request(&self, consumer: ProducerId) -> bool {
        self.all.contains_key(&consumer)
    }

    /// The leader has refused outputs for now, so all partitions of this connection can be held up.
    pub fn note_refusal(&mut self, connection: ConnectionId, now_ns: u64) {
        if self.refused_ns.insert(connection, now_ns).is_none() {
            // Old records are dropped whenever a new one is added, which bounds the map.
            self.refused_ns.retain(|_, at_ns| now_ns < *at_ns + REFUSED_NS);
        }
    }

    pub fn note_closed(&mut self, consumer: ProducerId, connection: ConnectionId, now_ns: u64) {
        let was_waiting = self.refused_ns.get(&connection).is_some_and(|at_ns| now_ns < at_ns + REFUSED_NS);
        if let Some(program) = self.all.get_mut(&consumer).filter(|program| program.connection == connection)
        {
            program.has_died = now_ns < program.opened_ns + START_NS && !was_waiting;
        }
    }

    pub fn remove(&mut self, consumer: ProducerId) {
        self.all.remove(&consumer);
    }
}

#[cfg(test)]
mod tests {
    use super::Programs;
    use crate::agent::rings::commands::ConnectionId;
    use crate::base::clock::NS_PER_S;
    use crate::base::ids::{Epoch, ProducerId};

    const CONSUMER: ProducerId = ProducerId(7);

    const fn connection(slot: u32) -> ConnectionId {
        ConnectionId { slot, generation: slot }
    }

    /// Opens the name at these seconds. Each program stores an attempt at once.
    fn start(programs: &mut Programs, epoch: u32, at_s: u64) -> bool {
        let counts = programs.open(CONSUMER, at_s * NS_PER_S);
        programs.note_request(CONSUMER, Epoch(epoch), connection(epoch), at_s * NS_PER_S);
        counts
    }

    #[test]
    fn attempt_counts_if_its_program_ended_soon_after_its_start() {
        let programs = &mut Programs::default();
        let end = |programs: &mut Programs, number, at_s| {
            programs.note_closed(CONSUMER, connection(number), at_s * NS_PER_S);
        };
        assert!(!start(programs, 1, 0), "a new leader has seen no program end");
        assert!(!start(programs, 2, 10), "the first one was replaced");
        end(programs, 1, 11);
        end(programs, 2, 69);
        assert!(start(programs, 3, 100), "it ended after 59 s");
        end(programs, 3, 160);
        assert!(!start(programs, 4, 161), "it ended after 60 s");
        // It continues on another connection.
        programs.note_request(CONSUMER, Epoch(4), connection(40), 170 * NS_PER_S);
        end(programs, 4, 171);
        assert!(!start(programs, 5, 172), "it is still connected");
        end(programs, 5, 173);
        programs.note_request(CONSUMER, Epoch(5), connection(50), 174 * NS_PER_S);
        assert!(!start(programs, 6, 175), "it has connected again");
    }

    #[test]
    fn end_after_a_refusal_is_no_attempt() {
        let programs = &mut Programs::default();
        start(programs, 1, 0);
        for (epoch, end_s, counts) in [(1, 11, false), (2, 22, true)] {
            programs.note_refusal(connection(epoch), u64::from(epoch) * 10 * NS_PER_S);
            programs.note_closed(CONSUMER, connection(epoch), end_s * NS_PER_S);
            assert_eq!(start(programs, epoch + 1, end_s), counts);
        }
    }

    #[test]
    fn programs_that_store_nothing_change_nothing() {
        let programs = &mut Programs::default();
        start(programs, 1, 0);
        assert!(!programs.open(CONSUMER, 10 * NS_PER_S));
        programs.note_closed(CONSUMER, connection(1), 11 * NS_PER_S);
        assert!(!programs.open(CONSUMER, 12 * NS_PER_S), "the attempt of a program that was replaced");
        start(programs, 4, 20);
        programs.note_closed(CONSUMER, connection(4), 21 * NS_PER_S);
        for at_s in [22, 100, 200] {
            assert!(programs.open(CONSUMER, at_s * NS_PER_S), "the attempt of a program that has crashed");
        }
        programs.remove(CONSUMER);
        assert!(programs.all.is_empty());
    }
}
