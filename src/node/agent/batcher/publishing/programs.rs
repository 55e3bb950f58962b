//! Counts the crashes of a consumer's programs.
//!
//! An event can crash each program that gets it, and a program can't report its own crash. But the leader sees how the connection ends. So
//! each request of a program names the *suspects*: the events that may be to blame if it is the last request. The next program learns at its
//! opening how many programs have crashed, and whether one has crashed in an attempt at the event at its position.
//!
//! No event is to blame if the program was replaced, had made progress for a while, or was waiting for the cluster. This state is only in the
//! leader's memory. After an election, a bad event needs more crashes, but an outage of the cluster never makes a dead letter.

use std::collections::BTreeMap;

use tercet_core::base::clock::NS_PER_S;
use tercet_core::base::ids::{Offset, ProducerId};
use tercet_core::protocol::client::Suspects;

use crate::agent::rings::commands::ConnectionId;

/// A program begins with the event that ended the last one. So a crash counts only within this time after the start, or if the program has
/// made no progress.
const START_NS: u64 = 60 * NS_PER_S;
/// A program sends refused outputs again within this time.
const REFUSED_NS: u64 = 2 * NS_PER_S;

/// How the earlier programs of a consumer have ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Crashes {
    /// The programs that have crashed since one has had no suspects.
    pub count: u32,
    /// An attempt at this event has ended with a crash, and no program has stored that attempt yet.
    pub event: Option<Offset>,
}

/// The last program that has opened a consumer, or stored its position.
struct Program {
    connection: ConnectionId,
    /// When it has opened the consumer, or else when this leader got its first request.
    opened_ns: u64,
    /// The suspects and the position of its last request.
    suspects: Suspects,
    position: Offset,
    /// Its position has moved since its first request.
    has_progress: bool,
    /// The connection has closed early or without progress, and not just after a refusal.
    has_crashed: bool,
}

impl Program {
    const fn new(connection: ConnectionId, opened_ns: u64) -> Self {
        Self {
            connection,
            opened_ns,
            suspects: Suspects::Backlog,
            position: Offset::ZERO,
            has_progress: false,
            has_crashed: false,
        }
    }
}

struct Consumer {
    program: Program,
    /// Without the end of `program`.
    crashes: Crashes,
    has_request: bool,
    /// The highest position that came with outputs since the consumer was last reset. It may be uncommitted.
    output_position: Offset,
    /// The same for all requests, also those that were refused.
    requested_position: Offset,
}

/// The last program of each consumer. A new leader starts with none.
#[derive(Default)]
pub struct Programs {
    all: BTreeMap<ProducerId, Consumer>,
    /// When outputs on each connection were last refused for now.
    refused_ns: BTreeMap<ConnectionId, u64>,
}

impl Programs {
    fn find_or_add(&mut self, id: ProducerId, connection: ConnectionId, now_ns: u64) -> &mut Consumer {
        self.all.entry(id).or_insert_with(|| Consumer {
            program: Program::new(connection, now_ns),
            crashes: Crashes::default(),
            has_request: false,
            output_position: Offset::ZERO,
            requested_position: Offset::ZERO,
        })
    }

    /// Another program opens the name, so the end of the last one is known.
    pub fn open(&mut self, id: ProducerId, connection: ConnectionId, now_ns: u64) -> Crashes {
        let Consumer { program, crashes, .. } = self.find_or_add(id, connection, now_ns);
        let last = std::mem::replace(program, Program::new(connection, now_ns));
        if last.suspects == Suspects::None {
            crashes.count = 0;
        } else if last.has_crashed {
            crashes.count = crashes.count.saturating_add(1);
            if last.suspects == Suspects::Event {
                crashes.event = Some(last.position);
            }
        }
        *crashes
    }

    /// The current program stores a position. After a lost connection, it continues on another one.
    pub fn note_request(
        &mut self,
        id: ProducerId,
        connection: ConnectionId,
        position: Offset,
        suspects: Suspects,
        now_ns: u64,
    ) {
        let Consumer { program, crashes, has_request, requested_position, .. } =
            self.find_or_add(id, connection, now_ns);
        *has_request = true;
        *requested_position = position.max(*requested_position);
        // The request's attempts include those that the program has got at its opening.
        crashes.event = None;
        // Late requests of an old connection don't matter.
        if connection.generation >= program.connection.generation {
            let has_progress = program.has_progress || (Offset(1)..position).contains(&program.position);
            *program =
                Program { suspects, position, has_progress, ..Program::new(connection, program.opened_ns) };
        }
    }

    /// The leader has taken outputs with this position.
    pub fn note_position(&mut self, id: ProducerId, position: Offset) {
        self.all.entry(id).and_modify(|known| known.output_position = known.output_position.max(position));
    }

    pub fn note_reset(&mut self, id: ProducerId) {
        if let Some(consumer) = self.all.get_mut(&id) {
            consumer.output_position = Offset::ZERO;
            consumer.requested_position = Offset::ZERO;
            consumer.program.suspects = Suspects::None;
            consumer.crashes = Crashes::default();
        }
    }

    pub fn position_of(&self, id: ProducerId) -> Offset {
        self.all.get(&id).map_or(Offset::ZERO, |consumer| consumer.output_position)
    }

    /// No request to this leader has moved the consumer beyond this position.
    pub fn requested_position_of(&self, id: ProducerId) -> Offset {
        self.all.get(&id).map_or(Offset::ZERO, |consumer| consumer.requested_position)
    }

    /// Whether a program has sent a position of this consumer to this leader.
    pub fn has_request(&self, id: ProducerId) -> bool {
        self.all.get(&id).is_some_and(|consumer| consumer.has_request)
    }

    /// The leader has refused outputs for now, so all partitions of this connection can be held up.
    pub fn note_refusal(&mut self, connection: ConnectionId, now_ns: u64) {
        if self.refused_ns.insert(connection, now_ns).is_none() {
            // Old records are dropped whenever a new one is added, which bounds the map.
            self.refused_ns.retain(|_, at_ns| now_ns < *at_ns + REFUSED_NS);
        }
    }

    pub fn note_closed(&mut self, id: ProducerId, connection: ConnectionId, now_ns: u64) {
        let was_waiting = self.refused_ns.get(&connection).is_some_and(|at_ns| now_ns < at_ns + REFUSED_NS);
        let program = self.all.get_mut(&id).map(|consumer| &mut consumer.program);
        if let Some(program) = program.filter(|program| program.connection == connection) {
            let is_at_start = now_ns < program.opened_ns + START_NS || !program.has_progress;
            program.has_crashed = is_at_start && !was_waiting;
        }
    }

    pub fn remove(&mut self, id: ProducerId) {
        self.all.remove(&id);
    }
}

#[cfg(test)]
mod tests {
    use super::{ConnectionId, Crashes, NS_PER_S, Offset, ProducerId, Programs, Suspects};

    const CONSUMER: ProducerId = ProducerId(7);
    const EVENT: Offset = Offset(9);

    /// Each program has a connection with its number. Times are in seconds.
    #[derive(Default)]
    struct Leader(Programs);

    const fn connection(number: u32) -> ConnectionId {
        ConnectionId { slot: number, generation: number }
    }

    const fn crashes(count: u32, event: Option<Offset>) -> Crashes {
        Crashes { count, event }
    }

    impl Leader {
        fn open(&mut self, number: u32, at_s: u64) -> Crashes {
            self.0.open(CONSUMER, connection(number), at_s * NS_PER_S)
        }

        fn advance(&mut self, number: u32, suspects: Suspects) {
            self.0.note_request(CONSUMER, connection(number), EVENT, suspects, 0);
        }

        fn close(&mut self, number: u32, at_s: u64) {
            self.0.note_closed(CONSUMER, connection(number), at_s * NS_PER_S);
        }
    }

    #[test]
    fn crashes_count_until_a_program_has_no_suspects() {
        let mut leader = Leader::default();
        for number in 0..3 {
            assert_eq!(leader.open(number, 0), crashes(number, None), "also without a request");
            leader.close(number, 1);
        }
        leader.open(3, 2);
        leader.advance(3, Suspects::None);
        leader.close(3, 3);
        assert_eq!(leader.open(4, 4), crashes(0, None));
    }

    #[test]
    fn only_an_early_end_is_a_crash() {
        let mut leader = Leader::default();
        let mut attempt = |number, at_s, end_s: Option<u64>| {
            let found = leader.open(number, at_s);
            leader.0.note_request(CONSUMER, connection(number), EVENT.prev(), Suspects::Event, 0);
            leader.advance(number, Suspects::Event);
            end_s.into_iter().for_each(|end_s| leader.close(number, end_s));
            found
        };
        attempt(1, 0, None);
        assert_eq!(attempt(2, 10, Some(70)), crashes(0, None), "the first one was replaced");
        assert_eq!(attempt(3, 100, Some(159)), crashes(0, None), "it ended after 60 s");
        assert_eq!(attempt(4, 200, Some(201)), crashes(1, Some(EVENT)));
        leader.advance(40, Suspects::Event);
        leader.close(4, 202);
        assert_eq!(leader.open(5, 203), crashes(1, None), "it has connected again");
    }

    #[test]
    fn late_end_without_progress_is_a_crash() {
        let mut leader = Leader::default();
        leader.advance(1, Suspects::Event);
        leader.advance(1, Suspects::Event);
        leader.close(1, 600);
        assert_eq!(leader.open(2, 600), crashes(1, Some(EVENT)));
    }

    #[test]
    fn end_after_a_refusal_is_no_crash() {
        for (end_s, expected) in [(11, crashes(0, None)), (12, crashes(1, Some(EVENT)))] {
            let mut leader = Leader::default();
            leader.advance(1, Suspects::Event);
            leader.0.note_refusal(connection(1), 10 * NS_PER_S);
            leader.close(1, end_s);
            assert_eq!(leader.open(2, end_s), expected);
        }
    }

    #[test]
    fn crashed_attempt_is_reported_until_it_is_stored() {
        let mut leader = Leader::default();
        leader.advance(1, Suspects::Event);
        leader.close(1, 1);
        for number in 2..5 {
            assert_eq!(leader.open(number, 2), crashes(1, Some(EVENT)));
        }
        leader.advance(4, Suspects::Backlog);
        assert_eq!(leader.open(5, 3), crashes(1, None));
        leader.0.note_reset(CONSUMER);
        leader.close(5, 4);
        assert_eq!(leader.open(6, 5), crashes(0, None));
    }
}
