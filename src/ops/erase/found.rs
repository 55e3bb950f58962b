//! Finds the events that an erasure removes, their copies, and the consumers that have not read them.
//!
//! The nodes know an erasure only by a hash, so they can't say any of this. They recognize most copies by themselves
//! ([`any_selection`]). The others are *linked*, and need erasures of their own offsets:
//!
//! * A delayed event follows the delete of its timer's row, and only that delete names the row.
//! * A named retry is erased together with its original.
//! * A retry of release 0.5 names only its dead letter.
//! * A dead letter lacks a key that doesn't fit, so only its offset shows its event.

use std::collections::{BTreeMap, BTreeSet};

use tercet_client::{Cluster, Error, LogEnd, Read, ReadFrom, StartAt, StoredEvent, Until};
use tercet_core::base::ids::Offset;
use tercet_core::base::limits::ATTRIBUTES_BYTES_MAX;
use tercet_core::entry::{
    DEAD_LETTER_ATTRIBUTE, DEAD_LETTER_SUFFIX, EXPIRED_ATTRIBUTE, KEY_ATTRIBUTE, NEVER, RETRY_ATTRIBUTE,
    Span, TIMERS_PRODUCER, consumer_of, partition_of, split_partition,
};
use tercet_core::protocol::erased::{Erased, Selection, any_selection};

use super::rows::find_prefix_of_parts;
use super::{Rows, Target};

const WHOLE_LOG: Span = Span::new(Offset(1), NEVER);

/// What an erasure would remove now. Readers don't get the events of earlier erasures, so those don't count.
#[derive(Default)]
pub struct Found {
    pub events: u64,
    /// The earliest and the latest time at which such an event was written.
    pub written_unix_ns: Option<(u64, u64)>,
    /// The number of events that have set or ended timers with this data.
    pub timer_events: u64,
    /// If the user has named the offset of a timer: the offset of the event that it has published.
    pub fired_at: Option<Offset>,
    /// The offsets of the dead letters, by their topics.
    pub dead_letters: BTreeMap<String, BTreeSet<u64>>,
    /// The offsets of retries.
    pub retries: Vec<u64>,
    pub linked: BTreeSet<Offset>,
    pub rows: Rows,
    /// The consumers that have not read all of the events.
    pub unread_by: BTreeSet<String>,
    /// The error that has ended the search early, so that there can be more events. It doesn't prevent an erasure.
    pub unreadable: Option<Error>,
    /// The offset of the last such event in each partition of a shared consumer.
    last_offsets: BTreeMap<usize, u64>,
}

/// Passes each stored event of a filter in this span to `take`. Like a read from `earliest`, it skips missing events.
fn visit_stored(
    cluster: &Cluster,
    filter: &str,
    span: Span,
    take: impl FnMut(&StoredEvent<'_>),
) -> Result<(), Error> {
    if span.first.0 > cluster.last_offset()?.unwrap_or(0) {
        return Ok(());
    }
    // This first read only finds the first stored offset, and the missing events that the real read may skip.
    let earliest = cluster.open_read(&Read::new(&[filter], ReadFrom::At(StartAt::Earliest)))?.subscriber;
    let first = earliest.position().offset.max(span.first.0);
    let from = ReadFrom::Passing(StartAt::Offset(first), earliest.passing());
    drop(earliest);
    visit_events(cluster, filter, from, span.next, take)
}

/// Passes each event of a filter to `take`, up to the offset `until` or the end of the log.
pub fn visit_events(
    cluster: &Cluster,
    filter: &str,
    from: ReadFrom,
    until: Offset,
    mut take: impl FnMut(&StoredEvent<'_>),
) -> Result<(), Error> {
    let until = Until { offset: Some(until.0), time: None, log_end: LogEnd::OfLeader };
    let mut subscriber = cluster.open_read(&Read { until, ..Read::new(&[filter], from) })?.subscriber;
    subscriber.include_all_retries();
    let mut position = subscriber.position();
    while !subscriber.has_ended() {
        if let Some(event) = subscriber.next(cluster.timeout)? {
            take(&event);
        } else if subscriber.position() == position && !subscriber.has_ended() {
            return Err(Error::no_progress(1, cluster.timeout));
        }
        position = subscriber.position();
    }
    Ok(())
}

impl Target<'_> {
    /// Whether all copies are erased only if the search has seen all links.
    pub const fn needs_links(&self) -> bool {
        match self.erased {
            Erased::All => false,
            Erased::Key(key) => key.len() > ATTRIBUTES_BYTES_MAX / 2,
            Erased::Offset(_) => true,
        }
    }

    fn selects(&self, event: &StoredEvent<'_>, linked: &BTreeSet<Offset>) -> bool {
        any_selection(
            event.topic,
            Offset(event.offset),
            event.attributes,
            |Selection { topic, erased, .. }| {
                let is_linked = matches!(erased, Erased::Offset(offset) if linked.contains(&offset));
                topic == self.topic && (erased == self.erased || is_linked)
            },
        )
    }
}

/// The rows of timers and their fired events, if one of the two is the target's offset or is linked.
pub(super) fn find_timer_links(
    cluster: &Cluster,
    target: Target<'_>,
    linked: &BTreeSet<Offset>,
) -> Result<BTreeSet<Offset>, Error> {
    let mut links = BTreeSet::new();
    let Erased::Offset(named) = target.erased else { return Ok(links) };
    let Some(table) = target.timer_table() else { return Ok(links) };
    visit_stored(cluster, &table, WHOLE_LOG, |delete| {
        let row =
            delete.attributes.find_offset(EXPIRED_ATTRIBUTE).filter(|_| delete.producer == TIMERS_PRODUCER);
        let both = row.map(|row| [row, Offset(delete.offset).next()]);
        let is_erased = |offset: &Offset| *offset == named || linked.contains(offset);
        links.extend(both.into_iter().filter(|both| both.iter().any(is_erased)).flatten());
    })?;
    links.remove(&named);
    Ok(links)
}

/// Passes each event of a row such as `ada|EUR` to `take`, also if the row is deleted, unless that event is erased already.
pub(super) fn visit_parts(
    cluster: &Cluster,
    target: Target<'_>,
    mut take: impl FnMut(&[u8], &StoredEvent<'_>),
) -> Result<(), Error> {
    let Some(prefix) = find_prefix_of_parts(cluster, target)? else { return Ok(()) };
    let state = cluster.archive_state()?;
    visit_stored(cluster, target.topic, WHOLE_LOG, |event| {
        let Some(key) = event.attributes.get(KEY_ATTRIBUTE).filter(|key| key.starts_with(&prefix)) else {
            return;
        };
        let erasure = Target { erased: Erased::Key(key), ..target }.find_erasure(&state);
        if erasure.is_none_or(|erasure| event.offset >= erasure.before.0) {
            take(key, event);
        }
    })
}

impl Found {
    pub fn search(cluster: &Cluster, target: Target<'_>) -> Result<Self, Error> {
        let mut found = Self::default();
        match found.read_events(cluster, target) {
            Err(error @ (Error::Trimmed { .. } | Error::ReadFailed { .. } | Error::NoProgress { .. })) => {
                found.unreadable = Some(error);
            }
            read => read?,
        }
        found.rows = Rows::find(cluster, target, &found.linked)?;
        found.find_consumers(cluster, target.topic)?;
        Ok(found)
    }

    pub fn is_empty(&self) -> bool {
        self.events + self.timer_events == 0
            && self.dead_letters.is_empty()
            && self.rows.is_empty()
            && self.unreadable.is_none()
    }

    fn read_events(&mut self, cluster: &Cluster, target: Target<'_>) -> Result<(), Error> {
        if let Erased::Offset(named) = target.erased {
            visit_stored(
                cluster,
                target.topic,
                Span::new(named, Offset(named.0.saturating_add(1))),
                |event| {
                    self.linked.extend(event.attributes.find_offset(RETRY_ATTRIBUTE));
                },
            )?;
            self.linked.extend(find_timer_links(cluster, target, &self.linked)?);
            self.fired_at = self.linked.last().copied().filter(|last| *last > named);
        }
        let mut topics = vec![target.topic.to_owned()];
        topics.extend(target.timer_table());
        let all = cluster.topics("")?.into_iter().map(|topic| topic.name);
        let letter_topics =
            Vec::from_iter(all.filter(|name| name.ends_with(DEAD_LETTER_SUFFIX) && name != target.topic));
        // Each copy follows its original.
        let span = match target.erased {
            Erased::Offset(named) => {
                Span::new(self.linked.first().map_or(named, |first| named.min(*first)), NEVER)
            }
            Erased::All | Erased::Key(_) => WHOLE_LOG,
        };
        let erased_before =
            target.find_erasure(&cluster.archive_state()?).map_or(0, |erasure| erasure.before.0);
        for topic in &topics {
            // Readers also get the deletes that are erased.
            visit_stored(cluster, topic, span, |event| {
                if event.offset >= erased_before {
                    self.note_event(target, event);
                }
            })?;
        }
        visit_parts(cluster, target, |key, event| {
            self.note_event(Target { erased: Erased::Key(key), ..target }, event)
        })?;
        for topic in &letter_topics {
            visit_stored(cluster, topic, span, |letter| self.note_letter(target, letter))?;
        }
        if target.needs_links() && !self.dead_letters.is_empty() {
            self.link_old_retries(cluster, target, &letter_topics)?;
        }
        Ok(())
    }

    fn note_event(&mut self, target: Target<'_>, event: &StoredEvent<'_>) {
        if !target.selects(event, &self.linked) {
            return;
        }
        if target.needs_links() && matches!(target.erased, Erased::Key(_)) {
            self.linked.insert(Offset(event.offset));
        }
        if event.topic != target.topic {
            // Without a key, the delete of a timer that has fired contains nothing of the event.
            self.timer_events += u64::from(event.producer != TIMERS_PRODUCER || target.erased != Erased::All);
            return;
        }
        self.events += 1;
        self.retries.extend(event.attributes.get(DEAD_LETTER_ATTRIBUTE).map(|_| event.offset));
        let at = event.written_unix_ns;
        self.written_unix_ns =
            Some(self.written_unix_ns.map_or((at, at), |(first, last)| (first.min(at), last.max(at))));
        self.last_offsets.insert(partition_of(Offset(event.offset), event.attributes), event.offset);
    }

    fn note_letter(&mut self, target: Target<'_>, letter: &StoredEvent<'_>) {
        if target.selects(letter, &self.linked) {
            self.dead_letters.entry(letter.topic.to_owned()).or_default().insert(letter.offset);
        }
    }

    /// A retry can fail again, so each round follows the chains one step further.
    fn link_old_retries(
        &mut self,
        cluster: &Cluster,
        target: Target<'_>,
        letter_topics: &[String],
    ) -> Result<(), Error> {
        loop {
            let known = self.linked.len();
            let first = self.dead_letters.values().flatten().min().map_or(NEVER, |first| Offset(*first));
            visit_stored(cluster, target.topic, Span::new(first, NEVER), |event| {
                let letter = event.attributes.find_offset(DEAD_LETTER_ATTRIBUTE);
                let is_copy = letter
                    .is_some_and(|letter| self.dead_letters.values().any(|all| all.contains(&letter.0)));
                if is_copy && !target.selects(event, &self.linked) {
                    self.linked.insert(Offset(event.offset));
                    self.note_event(target, event);
                }
            })?;
            if self.linked.len() == known {
                return Ok(());
            }
            for topic in letter_topics {
                visit_stored(cluster, topic, Span::new(first, NEVER), |letter| {
                    self.note_letter(target, letter)
                })?;
            }
        }
    }

    fn find_consumers(&mut self, cluster: &Cluster, topic: &str) -> Result<(), Error> {
        for consumer in cluster.list_consumers_of(topic)? {
            let last = match split_partition(&consumer.name) {
                Some(parts) => self.last_offsets.get(&parts.partition),
                None => self.last_offsets.values().max(),
            };
            if consumer.position.is_some_and(|position| Some(&position) <= last) {
                self.unread_by.insert(consumer_of(&consumer.name).to_owned());
            }
        }
        Ok(())
    }
}
