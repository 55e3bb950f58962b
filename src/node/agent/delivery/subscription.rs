//! One subscription: its position and the entries to send next.
//!
//! Events come from the reader's last answer, or else from the window. Most clients get whole entries, which need no copy. Others,
//! such as clients that may not read all topics, get copies of the matching events. A subscriber of a rare topic would not learn
//! how far the log was searched, so it also gets `progress` messages. This file changes only the subscription and its outbox.
//!
//! The *window* holds the newest committed entries in memory. *Credit* is the number of bytes that the client still accepts.

use std::collections::VecDeque;

use tercet_core::base::clock::{NS_PER_MS, NS_PER_S};
use tercet_core::base::ids::{GroupId, LogIndex, Offset};
use tercet_core::base::limits::BATCH_EVENTS_MAX;
use tercet_core::entry::{
    AttributeFilter, Entry, EntryError, EntryView, EventView, LogHistory, Passing, TopicFilter,
};
use tercet_core::net::OutQueue;
use tercet_core::protocol::client::{Entries, EventRun, Events, ServerMessage};

use super::erasures::Erasures;
use super::window::Window;
use crate::agent::rings::cold_reads::Found;
use crate::stream::Cursor;

/// At the end of the log, `progress` follows the last frame after this time.
const PROGRESS_AFTER_FRAME_NS: u64 = 10 * NS_PER_MS;
/// While only other events arrive, `progress` is sent at most this often, because each message wakes the client.
const PROGRESS_INTERVAL_NS: u64 = 100 * NS_PER_MS;

/// Matching events from the archive.
#[derive(Default)]
struct ArchivedEvents {
    /// Encoded as in the message `events`.
    runs: Vec<u8>,
    /// The offset at which the reader has begun.
    first_offset: Offset,
}

/// The end of the part of the log that the reader has searched.
struct SearchEnd {
    last_index: LogIndex,
    next_offset: Offset,
}

/// An entry and its last event.
#[derive(Clone, Copy)]
struct EntryEnd {
    index: LogIndex,
    last_offset: Offset,
}

/// A subscription's state.
///
/// Invariant: every committed event below the cursor was sent, or no event in its batch matched, or it is missing and may be passed.
pub(super) struct Subscription {
    /// Number of the subscription, chosen by the client.
    pub id: u32,
    /// The filter, and the offset of the next event to check.
    cursor: Cursor,
    /// The missing events that the client skips without an error.
    pub passing: Passing,
    /// The client follows the rows of a table. If it missed an erased delete, it would keep that row for ever.
    pub is_watcher: bool,
    /// The watcher has reached an erased change, and must end. This is the offset after that entry.
    pub erased_change_end: Option<Offset>,
    /// The client gets whole entries. Otherwise it gets only the matching events.
    pub gets_entries: bool,
    /// Bytes of entries or events that may still be sent. The last frame may take it below zero.
    pub credit_bytes: i64,
    /// The key of the request that the reader has not answered yet. A subscription has at most one such request.
    pub cold: Option<u64>,
    /// Entries from the reader.
    fetched: VecDeque<Entry>,
    /// The reader returns either entries or these events.
    archived: ArchivedEvents,
    /// The reader has found no other matching events up to here.
    searched_to: Option<SearchEnd>,
    /// The start offset, until `subscribed` is sent. That reply waits while the reader searches deleted events, so that the client gets
    /// either a subscription or the error.
    unconfirmed: Option<Offset>,
    /// The last entry that was filtered, and its last event.
    filtered_to: EntryEnd,
    /// The client knows that everything up to this event was filtered.
    reported_offset: Offset,
    /// When the last frame was queued. A new subscription starts with a value that lets `progress` follow at once.
    reported_at_ns: u64,
    /// At the end of the log, `progress` follows this long after `reported_at_ns`.
    progress_pause_ns: u64,
    /// The subscription selects by an attribute, and has not reached the end of the log yet. Its client often waits only for `progress`.
    is_searching: bool,
}

/// How far to send entries, and the context.
pub(super) struct Target {
    pub commit: LogIndex,
    /// The last event of that entry.
    pub last_offset: Offset,
    /// The first event that is kept.
    pub log_start: Offset,
    pub group: GroupId,
    pub now_ns: u64,
}

/// The newest entries, and the events that no subscriber gets.
pub(super) struct Source {
    pub window: Window,
    pub erasures: Erasures,
}

pub(super) struct Queued {
    pub delivered: u64,
    /// The next entries must be read from the log.
    pub is_cold: bool,
    /// When the next `progress` message is due.
    pub wake_ns: Option<u64>,
}

impl Subscription {
    pub(super) fn new(id: u32, cursor: Cursor, credit_bytes: i64, now_ns: u64) -> Self {
        Self {
            id,
            unconfirmed: Some(cursor.next_offset()),
            is_searching: cursor.attribute().is_some(),
            cursor,
            passing: Passing::NONE,
            is_watcher: false,
            erased_change_end: None,
            gets_entries: true,
            credit_bytes,
            cold: None,
            fetched: VecDeque::new(),
            archived: Default::default(),
            searched_to: None,
            filtered_to: EntryEnd { index: LogIndex::ZERO, last_offset: Offset::ZERO },
            reported_offset: Offset::ZERO,
            reported_at_ns: now_ns.saturating_sub(PROGRESS_AFTER_FRAME_NS),
            progress_pause_ns: PROGRESS_AFTER_FRAME_NS,
        }
    }

    pub(super) const fn next_offset(&self) -> Offset {
        self.cursor.next_offset()
    }

    pub(super) const fn filter(&self) -> &TopicFilter {
        self.cursor.filter()
    }

    pub(super) const fn attribute(&self) -> Option<&AttributeFilter> {
        self.cursor.attribute()
    }

    /// Retention may have deleted the entry of a jump, but a subscription at its first offset has missed nothing.
    pub(super) fn pass_jumps(&mut self, history: &LogHistory) {
        self.cursor.advance_to(history.pass_jumps(self.next_offset()));
    }

    /// Takes the reader's answer.
    pub(super) fn set_fetched(&mut self, found: Found) {
        // The archive can end within an entry that the log's files still have. Only a subscription's first entry may begin before the
        // cursor. So in that case the client gets single events from now on.
        let has_moved = self.filtered_to.last_offset > Offset::ZERO;
        let is_partly_sent = |entry: &Entry| has_moved && entry.header().base_offset < self.next_offset();
        self.gets_entries &= !found.entries.first().is_some_and(is_partly_sent);
        self.searched_to = Some(SearchEnd { last_index: found.last_index, next_offset: found.next_offset });
        self.fetched = found.entries.into();
        self.archived = ArchivedEvents { runs: found.runs, first_offset: found.first_offset };
    }

    /// Frees the memory that a slow subscriber would hold. The entries are read again later.
    pub(super) fn drop_fetched(&mut self) {
        if !self.fetched.is_empty() || !self.archived.runs.is_empty() {
            self.fetched = VecDeque::new();
            self.archived = ArchivedEvents::default();
            self.searched_to = None;
        }
    }

    /// Moves the cursor to `next_offset`, because all earlier events were sent or don't match. Returns whether the cursor has moved.
    fn advance(&mut self, index: LogIndex, next_offset: Offset) -> bool {
        let is_new = next_offset > self.cursor.next_offset();
        self.cursor.advance_to(next_offset);
        if is_new {
            self.filtered_to = EntryEnd { index, last_offset: next_offset.prev() };
        }
        is_new
    }

    /// The message `subscribed`, unless the client has it.
    pub(super) fn confirm(&mut self, target: &Target) -> Option<ServerMessage<'static>> {
        let subscription = self.id;
        let commit_index = target.commit;
        let last_offset = target.last_offset;
        let start_offset = self.unconfirmed.take()?;
        Some(ServerMessage::Subscribed { subscription, start_offset, commit_index, last_offset })
    }

    /// The message `progress`, to send before an error. `None`: the subscription has not moved.
    pub(super) fn last_progress(&self) -> Option<ServerMessage<'static>> {
        let EntryEnd { index: commit_index, last_offset } = self.filtered_to;
        let has_moved = self.unconfirmed.is_none() && last_offset > Offset::ZERO;
        has_moved.then_some(ServerMessage::Progress { subscription: self.id, commit_index, last_offset })
    }

    const fn note_report(&mut self, last_offset: Offset, now_ns: u64, progress_pause_ns: u64) {
        self.reported_offset = last_offset;
        self.reported_at_ns = now_ns;
        self.progress_pause_ns = progress_pause_ns;
    }
}

/// The contents of the next frame.
#[derive(Default)]
struct Gathered {
    entries: Vec<Entry>,
    /// The matching events, for clients that don't get entries.
    events: Vec<u8>,
    /// The last of them. Zero: they are from the archive.
    last_event: Offset,
    bytes: usize,
    /// The subscription's cursor has moved, even if no event has matched.
    has_advanced: bool,
}

impl Gathered {
    /// Filters one entry. False if the frame is full, or a watcher must end; the entry is then not consumed.
    fn take(
        &mut self,
        subscription: &mut Subscription,
        erasures: &mut Erasures,
        entry: &Entry,
        frame_limit: usize,
    ) -> bool {
        if subscription.is_watcher
            && erasures.covers(entry)
            && has_erased_match(subscription, erasures, entry)
        {
            subscription.erased_change_end = Some(entry.header().next_offset());
            return false;
        }
        // Decoding cannot fail: the entry was checked before it was appended. A frame has either events or entries.
        if !subscription.gets_entries || erasures.hides_any(entry) {
            let is_full = !self.events.is_empty() && self.events.len() + entry.len_bytes() > frame_limit;
            if is_full || !self.entries.is_empty() {
                return false;
            }
            let _ = put_matching_events(subscription, erasures, &entry.view(), self);
        } else if subscription.cursor.wants(&entry.view()).unwrap_or(false) {
            let is_full = !self.entries.is_empty() && self.bytes + entry.len_bytes() > frame_limit;
            if is_full || !self.events.is_empty() {
                return false;
            }
            self.bytes += entry.len_bytes();
            self.entries.push(entry.clone());
        }
        subscription.advance(entry.index(), entry.header().next_offset());
        self.has_advanced = true;
        true
    }
}

fn has_erased_match(subscription: &Subscription, erasures: &mut Erasures, entry: &Entry) -> bool {
    let entry = entry.view();
    subscription
        .cursor
        .matches(&entry)
        .is_ok_and(|mut matches| matches.any(|(offset, event)| erasures.hides(offset, &event)))
}

/// Appends the events that the subscriber may read. Those next to each other, from the same producer, need only one name.
fn put_matching_events(
    subscription: &Subscription,
    erasures: &mut Erasures,
    entry: &EntryView<'_>,
    out: &mut Gathered,
) -> Result<(), EntryError> {
    let mut matches = subscription.cursor.matches(entry)?.peekable();
    if matches.peek().is_none() {
        return Ok(());
    }
    let batch = entry.events()?;
    let producer_of = |event: &EventView<'_>| {
        batch.producers().get(event.producer_slot).map_or("", |producer| producer.name)
    };
    let mut matches = matches.filter(|(offset, event)| !erasures.hides(*offset, event)).peekable();
    let mut left = batch.encoded();
    while let Some((first_offset, first)) = matches.next() {
        left = &left[left.subslice_range(first.encoded).expect("the event is in the batch").start..];
        let mut bytes = first.encoded.len();
        let mut next_offset = first_offset.next();
        while next_offset.since(first_offset) < BATCH_EVENTS_MAX as u64
            && let Some((_, event)) = matches.next_if(|(offset, event)| {
                *offset == next_offset && event.producer_slot == first.producer_slot
            })
        {
            bytes += event.encoded.len();
            next_offset = next_offset.next();
        }
        let run = EventRun {
            index: entry.header().index,
            written_unix_ns: entry.header().timestamp_unix_ns,
            first_offset,
            producer: producer_of(&first),
            events: &left[..bytes],
        };
        run.encode(&mut out.events);
        out.last_event = next_offset.prev();
    }
    Ok(())
}

/// Queues frames for one subscription until it reaches the end, its credit is used up, the outbox is full, or it has handled
/// `turn_bytes` of entries. Reduces `turn_bytes`.
pub(super) fn queue_frames(
    subscription: &mut Subscription,
    Source { window, erasures }: &mut Source,
    outbox: &mut OutQueue<Entry>,
    outbox_limit: usize,
    frame_limit: usize,
    turn_bytes: &mut usize,
    target: &Target,
) -> Queued {
    let mut delivered = 0;
    let mut is_cold = false;
    // An unconfirmed subscription continues without credit, because its client still waits for `subscribed`.
    while *turn_bytes > 0
        && (subscription.credit_bytes > 0 || subscription.unconfirmed.is_some())
        && subscription.erased_change_end.is_none()
        && outbox.len_bytes() < outbox_limit
        && subscription.next_offset() <= target.last_offset
    {
        let mut gathered = gather_fetched(subscription, erasures, frame_limit, turn_bytes);
        if !gathered.has_advanced {
            // In a quiet log, the window would keep deleted events readable for ever.
            let offset = subscription.next_offset();
            match window.starting_at(offset).filter(|_| offset >= target.log_start) {
                Some(entries) => {
                    for entry in entries {
                        if *turn_bytes == 0 || !gathered.take(subscription, erasures, entry, frame_limit) {
                            break;
                        }
                        *turn_bytes = turn_bytes.saturating_sub(erasures.weigh(entry));
                    }
                }
                None => {
                    is_cold = subscription.cold.is_none();
                    break;
                }
            }
        }

        let has_matches = !(gathered.entries.is_empty() && gathered.events.is_empty());
        // The subscription is confirmed once it has found an event, or has passed the deleted part of the log.
        if (has_matches || subscription.next_offset() >= target.log_start)
            && let Some(reply) = subscription.confirm(target)
        {
            outbox.push_with(|out| reply.encode(target.group, out));
        }
        delivered += gathered.entries.len() as u64;
        queue_frame(subscription, gathered, outbox, target);
    }

    let can_report = outbox.len_bytes() < outbox_limit && subscription.unconfirmed.is_none();
    let wake_ns = can_report.then(|| queue_progress(subscription, outbox, target));
    Queued { delivered, is_cold, wake_ns }
}

/// Begins a frame with the rest of the reader's last answer. Reduces `turn_bytes`.
#[inline]
fn gather_fetched(
    subscription: &mut Subscription,
    erasures: &mut Erasures,
    frame_limit: usize,
    turn_bytes: &mut usize,
) -> Gathered {
    // The window may have served the subscription since the reader has begun.
    if !subscription.archived.runs.is_empty()
        && subscription.archived.first_offset != subscription.next_offset()
    {
        subscription.drop_fetched();
    }
    let events = std::mem::take(&mut subscription.archived.runs);
    let mut gathered = Gathered { events, ..Gathered::default() };
    while *turn_bytes > 0
        && let Some(entry) = subscription.fetched.pop_front()
    {
        if !gathered.take(subscription, erasures, &entry, frame_limit) {
            subscription.fetched.push_front(entry);
            break;
        }
        *turn_bytes = turn_bytes.saturating_sub(erasures.weigh(&entry));
    }
    if subscription.fetched.is_empty()
        && let Some(SearchEnd { last_index, next_offset }) = subscription.searched_to.take()
    {
        gathered.has_advanced |= subscription.advance(last_index, next_offset);
    }
    gathered
}

fn queue_frame(
    subscription: &mut Subscription,
    gathered: Gathered,
    outbox: &mut OutQueue<Entry>,
    target: &Target,
) {
    if !gathered.events.is_empty() {
        let events = Events {
            subscription: subscription.id,
            commit_index: target.commit,
            last_offset: target.last_offset,
            bytes: &gathered.events,
        };
        outbox.push_with(|out| events.encode(target.group, out));
        subscription.credit_bytes -= gathered.events.len() as i64;
        subscription.note_report(gathered.last_event, target.now_ns, PROGRESS_AFTER_FRAME_NS);
        return;
    }
    if gathered.entries.is_empty() {
        return;
    }
    let header = Entries {
        subscription: subscription.id,
        commit_index: target.commit,
        last_offset: target.last_offset,
        entry_count: gathered.entries.len() as u32,
        bytes: &[],
    };
    outbox.push_with(|out| header.encode_header_for(gathered.bytes, target.group, out));
    subscription.credit_bytes -= gathered.bytes as i64;
    if let Some(last) = gathered.entries.last() {
        subscription.note_report(last.header().next_offset().prev(), target.now_ns, PROGRESS_AFTER_FRAME_NS);
    }
    for entry in gathered.entries {
        outbox.push_shared(entry);
    }
}

/// Queues `progress` if it is due. Returns when the next one is due.
fn queue_progress(subscription: &mut Subscription, outbox: &mut OutQueue<Entry>, target: &Target) -> u64 {
    // Even an idle subscription gets `progress` each second. Full seconds let one wake-up serve all subscribers.
    let next_second_ns = |reported_at_ns: u64| (reported_at_ns / NS_PER_S + 1) * NS_PER_S;
    let is_at_end = subscription.next_offset() > target.last_offset;
    if is_at_end {
        subscription.filtered_to = EntryEnd { index: target.commit, last_offset: target.last_offset };
    }
    let EntryEnd { index: commit_index, last_offset } = subscription.filtered_to;
    let has_moved = last_offset > subscription.reported_offset;
    let due_ns = match subscription.is_searching {
        true if has_moved && is_at_end => target.now_ns,
        true if has_moved => subscription.reported_at_ns + PROGRESS_AFTER_FRAME_NS,
        false if has_moved && is_at_end => subscription.reported_at_ns + subscription.progress_pause_ns,
        _ => next_second_ns(subscription.reported_at_ns),
    };
    subscription.is_searching &= !is_at_end;
    if target.now_ns < due_ns {
        return due_ns;
    }
    let progress = ServerMessage::Progress { subscription: subscription.id, commit_index, last_offset };
    outbox.push_with(|out| progress.encode(target.group, out));
    let pause_ns = if is_at_end { PROGRESS_INTERVAL_NS } else { PROGRESS_AFTER_FRAME_NS };
    subscription.note_report(last_offset, target.now_ns, pause_ns);
    next_second_ns(target.now_ns)
}

#[cfg(test)]
mod tests {
    use tercet_core::base::ids::Term;
    use tercet_core::entry::{SealContext, encode_noop};

    use super::{Cursor, Entry, Found, LogIndex, Offset, Subscription, TopicFilter};

    fn entry_at(base_offset: u64) -> Entry {
        encode_noop(&SealContext {
            term: Term(1),
            index: LogIndex(7),
            prev_chain: 0,
            base_offset: Offset(base_offset),
            log_time_ns: 0,
            timestamp_unix_ns: 0,
        })
    }

    #[test]
    fn entry_that_the_archive_has_begun_is_not_sent_whole() {
        for (base_offset, gets_entries) in [(10, false), (12, true)] {
            let mut subscription = Subscription::new(1, Cursor::new(Offset(1), TopicFilter::All), 1000, 0);
            subscription.advance(LogIndex::ZERO, Offset(12));
            let entries = vec![entry_at(base_offset)];
            subscription.set_fetched(Found { last_index: LogIndex(7), entries, ..Found::default() });
            assert_eq!(subscription.gets_entries, gets_entries, "an entry from offset {base_offset}");
        }
    }
}
