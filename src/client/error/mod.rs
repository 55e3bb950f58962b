//! Errors of the client library. Each is one line that says what to do.

pub(super) mod kind;
mod new;
pub(super) mod texts;
pub(super) mod warn;

use std::net::SocketAddr;
use std::time::{Duration, SystemTime};

pub(super) use self::texts::{ROW_VALUE, TRANSACTION};
use tercet_core::base::ids::{Incarnation, Offset};
use tercet_core::base::shell::reset_command;
use tercet_core::base::text::shown;
use tercet_core::base::units::{counted, utc_text};
use tercet_core::entry::{EntryError, Span};

use self::texts::{
    advise_to_split, describe_deleted, describe_loss, describe_place, describe_reused_id,
    describe_reused_sequences, events, explain_not_acknowledged, explain_unknown_consumer,
};
use crate::subscriber::position::Position;

/// Why a client's call failed.
///
/// An error that ends a [`Publisher`](crate::Publisher) is returned by each of its later calls too, so errors can be
/// cloned.
///
/// ```
/// use tercet::{Cluster, Error};
///
/// let error = Cluster::new("not an address").unwrap_err();
/// assert!(matches!(error, Error::BadServers { .. }));
/// println!("{error}");
/// ```
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The list of servers can't be used.
    #[error("bad list of servers: {text}; give 1 to 7 addresses such as 127.0.0.1:9001,127.0.0.1:9002")]
    BadServers {
        /// The reason.
        text: String,
    },
    /// The condition of a write to a [table](crate::Table), or of a [transaction](crate::Transaction), doesn't hold. Nothing was stored.
    #[error("conflict: {text}; nothing was stored, so read the row again")]
    Conflict {
        /// The table and the key.
        text: String,
    },
    /// A [lock](crate::Lock) has ended before its release.
    #[error(
        "{text} was lost before its release, so another program may have had it; check its work. If it has expired, use a longer expiry"
    )]
    LockLost {
        /// The key and the table.
        text: String,
    },
    /// The tables have reached `tables.bytes_max`, and the leader has refused a put until the time was over.
    #[error("{text}")]
    TablesFull {
        /// The leader's reason.
        text: String,
    },
    /// The cluster has no space to remember a new id for the promised time, and has refused its event until the time was over.
    #[error("no space for more ids: {text}")]
    #[non_exhaustive]
    IdsFull {
        /// The leader's reason, with the rule to add.
        text: String,
    },
    /// An event or a transaction has the id of a recent one, but another content. Nothing was stored, and the publisher remains usable.
    #[error("{}; nothing was stored, so use a new id", describe_reused_id(id, *offset))]
    #[non_exhaustive]
    IdReused {
        /// The id.
        id: Vec<u8>,
        /// The sequence of the refused event.
        sequence: u64,
        /// The offset of the event that has the id, if the cluster still knows it.
        offset: Option<u64>,
    },
    /// Events were sent under [used sequences](crate::Publisher::set_next_sequence), and they are not the stored ones, or can't be
    /// compared with them. They are not stored, and no event since the start of the repetition gets an acknowledgement any more. The
    /// publisher remains usable.
    #[error("{}; nothing was stored, so send new events from sequence {next_sequence} on", describe_reused_sequences(*first, *last, obstacle.as_deref()))]
    #[non_exhaustive]
    SequenceReused {
        /// The first event that differs has a sequence from `first` to `last`.
        first: u64,
        /// See `first`.
        last: u64,
        /// The first sequence that the producer has not used.
        next_sequence: u64,
        /// Why the events can't be compared. `None`: they differ.
        obstacle: Option<String>,
    },
    /// A write to a [table](crate::Table), or a [transaction](crate::Transaction), may be stored or not. It isn't sent again.
    #[error(
        "the write may be stored or not, so read it again, or repeat a transaction with its id: {reason}"
    )]
    UnknownResult {
        /// What went wrong.
        #[source]
        reason: Box<Error>,
    },
    /// No node answered in time.
    #[error(
        "no node reachable among {servers} within {waited:?} ({last}); check that the cluster runs and the addresses are \
         right"
    )]
    NoNodeReachable {
        /// The addresses.
        servers: String,
        /// How long the client tried.
        waited: Duration,
        /// The latest failure.
        last: String,
    },
    /// The nodes refused the connection until the time was over.
    #[error("no node accepted this client within {waited:?}: {server} refuses it: {text}")]
    NotAccepted {
        /// The node.
        server: SocketAddr,
        /// How long the client tried.
        waited: Duration,
        /// The node's reason.
        text: String,
    },
    /// Nodes answer, but none of them was the leader in time.
    #[error("no leader reachable within {waited:?}: {last}")]
    NoLeader {
        /// How long the client waited.
        waited: Duration,
        /// The reason, as far as it is known, and what to do.
        last: String,
    },
    /// There is a leader, but it acknowledged nothing in time.
    #[error(
        "no progress within {waited:?} ({} not acknowledged); check that a majority of the nodes runs, and their problems in \
         `tercet status`",
        events(*waiting)
    )]
    NoProgress {
        /// Events without an acknowledgement.
        waiting: usize,
        /// How long the client waited.
        waited: Duration,
    },
    /// A node can't be reached.
    #[error("{server} is not reachable: {text}; check that the node runs and the address is right")]
    Unreachable {
        /// The node.
        server: SocketAddr,
        /// The system's reason.
        text: String,
    },
    /// A node didn't answer in time.
    #[error(
        "{server} did not answer within {waited:?}; check that it is not overloaded or paused, and that a majority of the nodes \
         runs"
    )]
    NoAnswer {
        /// The node.
        server: SocketAddr,
        /// How long the client waited.
        waited: Duration,
    },
    /// The node belongs to another cluster.
    #[error("{server} belongs to another cluster: {text}; check the list of servers")]
    WrongCluster {
        /// The node.
        server: SocketAddr,
        /// The other cluster.
        text: String,
    },
    /// The position is not from this cluster.
    #[error(
        "position {position} belongs to another cluster than {server}; if this cluster was restored from it, the events \
         before that position may be lost; start one after the offset that `tercet restore` printed, or earlier"
    )]
    WrongPosition {
        /// The node.
        server: SocketAddr,
        /// The position.
        position: Position,
    },
    /// The position is in this cluster, but beyond the event that comes next.
    #[error(
        "position {position} is beyond the end of the log: the last event is {last_offset}, so the cluster has lost events; \
         start at an offset up to there"
    )]
    BeyondEnd {
        /// The position.
        position: Position,
        /// The offset of the last event, as the leader confirms it. Zero: none.
        last_offset: u64,
    },
    /// The cluster was restored, or an operator has accepted a loss, and this subscriber or consumer had passed some of the lost events.
    /// It has ended.
    #[error("{}", describe_loss(*offset, skipped.as_ref()))]
    #[non_exhaustive]
    EventsLost {
        /// The reader had reached this offset. The loss can begin earlier.
        offset: u64,
        /// The offsets that the cluster has skipped. The loss begins at their start, and new events at their end.
        skipped: Option<std::ops::Range<u64>>,
    },
    /// A consumer can't start or continue beyond the next event.
    #[error(
        "the log ends at {last_offset}, so a consumer can't continue at {offset}; use an offset up to {}, or the latest",
        last_offset + 1
    )]
    #[non_exhaustive]
    OffsetBeyondEnd {
        /// The requested offset.
        offset: u64,
        /// The offset of the last event. Zero: none.
        last_offset: u64,
    },
    /// The node refuses the request.
    #[error("{server} refuses this client: {text}")]
    Refused {
        /// The node.
        server: SocketAddr,
        /// The node's reason.
        text: String,
    },
    /// The node and this client don't accept each other's certificates, or only one of them uses TLS.
    #[error("{server} {text}")]
    #[non_exhaustive]
    Tls {
        /// The node.
        server: SocketAddr,
        /// The reason, and what to do.
        text: String,
    },
    /// The file with the client's certificate can't be used.
    #[error("{text}")]
    #[non_exhaustive]
    BadCertificate {
        /// The file and the reason.
        text: String,
    },
    /// The address isn't the client port of a Tercet node.
    #[error("{server} is {text}")]
    WrongPort {
        /// The address.
        server: SocketAddr,
        /// What it is.
        text: String,
    },
    /// [`publish`](crate::Publisher::publish) has taken the event, but it isn't acknowledged. It may be written or not, and only
    /// this process has it for sure. So tell nobody that it was accepted.
    ///
    /// If the reason [is temporary](Self::is_temporary), or if your program has interrupted the call, the publisher still delivers
    /// the event while the process runs. Don't publish it again, but call `flush` until it succeeds. If the process ends before, the
    /// event is lost unless it was already written.
    ///
    /// For any other reason, the publisher has ended, and delivers nothing more. See [After an
    /// error](crate::Publisher#after-an-error).
    #[error("{}", explain_not_acknowledged(*sequence, reason))]
    NotAcknowledged {
        /// The event's sequence.
        sequence: u64,
        /// What went wrong.
        #[source]
        reason: Box<Error>,
    },
    /// The event is too large. It wasn't sent and has used no sequence.
    #[error("{what} has {bytes} bytes, the limit is {limit}; {}", advise_to_split(what))]
    EventTooLarge {
        /// The part that is too large.
        what: &'static str,
        /// Its size.
        bytes: usize,
        /// The limit.
        limit: usize,
    },
    /// An argument is not allowed, such as a topic, a filter, a key, or a transaction with rows from before a restore.
    #[error("{0}")]
    BadName(String),
    /// The event's sequence is too high: the cluster lacks events before it.
    #[error(
        "sequence gap: the cluster expects sequence {expected} of this producer, {sent} was sent; first publish the events from \
         {expected} on again, with the same numbers"
    )]
    SequenceGap {
        /// The sequence that the cluster expects.
        expected: u64,
        /// The sequence that was sent.
        sent: u64,
    },
    /// A newer publisher uses this producer's name. If both are copies of one program that is restarted, they end each other again
    /// and again. Give each copy its own name, or run only one.
    #[error(
        "fenced: the producer was opened again elsewhere (epoch {epoch}), and {} may be written or not; let only one publisher \
         use a name",
        events(*waiting)
    )]
    Fenced {
        /// How often the name was opened.
        epoch: u32,
        /// Events without an acknowledgement.
        waiting: usize,
    },
    /// The cluster has forgotten this producer, so it can't recognize events that it has already written.
    #[error(
        "identity expired: the cluster no longer knows this producer; {} may be written or not: look in the log before you open \
         the producer again",
        events(*waiting)
    )]
    IdentityExpired {
        /// Events without an acknowledgement.
        waiting: usize,
    },
    /// The cluster can't accept another producer.
    #[error("too many producers: {text}")]
    TooManyProducers {
        /// The leader's reason, with the setting to change.
        text: String,
    },
    /// No producer has this name.
    #[error("no producer is called '{}'; `tercet producer list` shows all", shown(name))]
    UnknownProducer {
        /// The name.
        name: String,
    },
    /// The leader refuses to delete a producer.
    #[error("cannot delete producer '{}': {text}", shown(name))]
    NotDeleted {
        /// The name.
        name: String,
        /// The leader's reason.
        text: String,
    },
    /// Another program has opened this consumer, and has replaced this one. It didn't stand by: a Kafka gateway, for
    /// example, opens names at once. Don't open it again while the other one runs, because that would end the other one.
    ///
    /// Or this program has taken over with [an old state](crate::Outputs::is_takeover). Then start it again.
    #[error(
        "consumer '{name}' was opened again elsewhere, or its state was corrected (epoch {epoch}); let only one program use the name"
    )]
    #[non_exhaustive]
    ConsumerFenced {
        /// The name.
        name: String,
        /// How often the name was opened.
        epoch: u32,
    },
    /// This consumer continues at another position. If two programs create a consumer at the same time, one of them can get this
    /// error too: the other's start counts as a reset.
    #[error("consumer '{name}' was reset; open it again")]
    #[non_exhaustive]
    ConsumerReset {
        /// The name.
        name: String,
    },
    /// No consumer has this name, or it was deleted while a program used it.
    #[error("{}", explain_unknown_consumer(name, *is_deleted))]
    #[non_exhaustive]
    UnknownConsumer {
        /// The name.
        name: String,
        /// It was deleted while this program used it.
        is_deleted: bool,
    },
    /// Retention has deleted events that the consumer had not read. One of them matched its filter, or no node can rule that out.
    #[error(
        "consumer '{name}' is at offset {position}, but events before {first_offset} are missing: {} continue with `{}`",
        describe_deleted(first_offset.saturating_sub(*position), filter, *matching),
        reset_command(name, "next")
    )]
    #[non_exhaustive]
    DeletedUnread {
        /// The name.
        name: String,
        /// The offset of the first event that isn't done.
        position: u64,
        /// The oldest offset that is kept.
        first_offset: u64,
        /// The consumer's filter.
        filter: String,
        /// At most this many of the events matched it. `None`: not known.
        matching: Option<u64>,
    },
    /// A handler has published too much for one event. Rows and timers count too.
    #[error("the outputs for the event at offset {offset} exceed {limit}; publish fewer or smaller events")]
    #[non_exhaustive]
    TooManyOutputs {
        /// The offset of the event.
        offset: u64,
        /// A service's text must never change: it is in dead letters, which nodes of later releases compare with their own.
        #[doc(hidden)]
        limit: &'static str,
    },
    /// [`Consumer::commit`](crate::Consumer::commit) and [`fail`](crate::Consumer::fail) end an attempt that
    /// [`begin`](crate::Consumer::begin) has started. There is none, or it has other outputs.
    #[error("there is no attempt with these outputs; call `begin` first, and end each attempt once")]
    NotBegun,
    /// A node doesn't support what this call needs.
    #[error("{text}")]
    #[non_exhaustive]
    NeedsUpgrade {
        /// The node, and what to do.
        text: String,
    },
    /// The cluster can't do this yet.
    #[error("{text}")]
    #[non_exhaustive]
    NotReady {
        /// The reason, and what to do.
        text: String,
    },
    /// A query of a service or its answer is too large, or the service has panicked at it.
    #[error("{text}")]
    #[non_exhaustive]
    QueryFailed {
        /// The reason, and what to do.
        text: String,
    },
    /// Too many acknowledgements wait. The event wasn't sent.
    #[error("{held} acknowledgements wait; take them from the iterator of `poll` between sending")]
    AcksNotTaken {
        /// How many. Acknowledgements of consecutive events count as one.
        held: usize,
    },
    /// Retention has deleted the events at this offset.
    #[error(
        "offset {asked} is no longer kept; start at the earliest to get all stored events, or at {first_offset}, after the missing ones"
    )]
    Trimmed {
        /// The requested offset.
        asked: u64,
        /// The oldest offset that is kept.
        first_offset: u64,
    },
    /// [`Trimmed`](Self::Trimmed) with the advice for a watcher. See [`for_watcher`](Self::for_watcher).
    #[error(
        "retention or an erasure has deleted changes before they were read; forget all rows, and watch again"
    )]
    ChangesDeleted,
    /// Retention has deleted events that were written at the start time or later.
    #[error(
        "retention has deleted events since {}; start at a later time, at the earliest to get all stored events, or at offset {first_offset}, from where none is missing",
        utc_text(*time)
    )]
    #[non_exhaustive]
    TimeTrimmed {
        /// The requested time.
        time: SystemTime,
        /// The oldest offset that is kept.
        first_offset: u64,
    },
    /// The client may not read some of the topics that it has named.
    #[error("{text}")]
    #[non_exhaustive]
    NotAllowed {
        /// The client and the topics.
        text: String,
    },
    /// No dead letter is at the named offset.
    #[error("{text}")]
    #[non_exhaustive]
    #[doc(hidden)]
    UnknownLetter {
        /// The consumer and the offset.
        text: String,
    },
    /// The times of events are out of order around the start or the end of a read.
    #[error("{text}")]
    #[non_exhaustive]
    WrongClock {
        /// What is wrong, and at which offset.
        text: String,
    },
    /// A change of a consumer was not made, because it would repeat or lose events, or another one has begun.
    #[error("{text}")]
    #[non_exhaustive]
    NeedsChoice {
        /// The danger, and the commands that decide.
        text: String,
    },
    /// A node can't read its log.
    #[error(
        "{server} cannot read its log at offset {offset} ({text}); read at another node and check this one's disk"
    )]
    ReadFailed {
        /// The node.
        server: SocketAddr,
        /// The position.
        offset: u64,
        /// The node's reason.
        text: String,
    },
    /// A node sent damaged data.
    #[error(
        "corrupt data from {server} at offset {offset}: {text}; verify that node's log with `tercet log verify`"
    )]
    Corrupt {
        /// The node.
        server: SocketAddr,
        /// The next expected offset.
        offset: u64,
        /// What is wrong.
        text: String,
    },
    /// A node left out or repeated events.
    #[error(
        "{server} sent offset {found} where {expected} comes next: events are lost or out of order; compare the nodes with \
         `tercet status`"
    )]
    OffsetGap {
        /// The node.
        server: SocketAddr,
        /// The next expected offset.
        expected: u64,
        /// The offset that it sent.
        found: u64,
    },
    /// Only voters can lead.
    #[error("node {node} cannot lead: it is no voter; `tercet member list` shows the voters")]
    NotAVoter {
        /// The node.
        node: u16,
    },
    /// The node didn't take over leadership in time. The old leader continues.
    #[error(
        "node {node} did not take over in time, and the old leader continues; check with `tercet status` that node {node} \
         runs and keeps up, and try again"
    )]
    TransferTimedOut {
        /// The node that should lead.
        node: u16,
    },
    /// The leader is already transferring leadership.
    #[error("another leadership transfer is running; look at `tercet status` and try again")]
    TransferInProgress,
    /// A node sent an invalid copy of its log.
    #[error("a node sent an invalid copy of its log: {text}; check the nodes with `tercet log verify`")]
    BadCopy {
        /// The reason.
        text: String,
    },
    /// The address of a new member can't be used.
    #[error("bad address '{}': {text}", shown(address))]
    BadAddress {
        /// The address.
        address: String,
        /// The reason.
        text: String,
    },
    /// A cluster has at most 7 members.
    #[error("the cluster already has 7 members, standby nodes included; remove one first")]
    TooManyMembers,
    /// The cluster has no such member.
    #[error("node {node} is no member of this cluster; `tercet member list` shows all")]
    UnknownMember {
        /// The node.
        node: u16,
    },
    /// The node is a member already, but its data directory is new.
    #[error("node {node} is a member already, but has a new data directory; use `tercet member replace`")]
    MemberReformatted {
        /// The node.
        node: u16,
    },
    /// The leader can't be replaced.
    #[error("node {node} is the leader; move leadership first (`tercet transfer`)")]
    MemberLeads {
        /// The node.
        node: u16,
    },
    /// The node hasn't tried to connect with a reformatted data directory.
    #[error(
        "node {node} has not connected with a new data directory; format one with `tercet format --join`, start the node with it, and try again"
    )]
    NoNewIncarnation {
        /// The node.
        node: u16,
    },
    /// The node hasn't tried to connect with the given incarnation.
    #[error(
        "incarnation {incarnation} of node {node} has not connected; start the node with that data directory \
         (`tercet format` has printed its incarnation), and try again"
    )]
    IncarnationNotSeen {
        /// The node.
        node: u16,
        /// The incarnation. Boxed, because it would enlarge every result of the client.
        incarnation: Box<Incarnation>,
    },
    /// The member works, so it isn't replaced.
    #[error(
        "node {node} is connected with its old data directory, or was replaced already. To replace it, stop it, start it with the \
         reformatted directory, and try again"
    )]
    MemberWorks {
        /// The node.
        node: u16,
    },
    /// The node runs with a data directory that can't take the place of the lost one.
    #[error(
        "node {node} runs with a data directory that {text}; stop the node, keep that directory, and start it with a new one \
         (`tercet format --join`)"
    )]
    UsedDirectory {
        /// The node.
        node: u16,
        /// What is known of the directory.
        text: String,
    },
    /// The learner doesn't catch up.
    #[error(
        "node {node} has not caught up and makes no progress; check that it runs and reaches the leader \
         (`tercet member list`), and try again"
    )]
    NotCaughtUp {
        /// The node.
        node: u16,
    },
    /// Without this node the cluster would have no majority.
    #[error(
        "the cluster would have no quorum without node {node}; start or add other nodes first, and try again"
    )]
    NoQuorumWithout {
        /// The node.
        node: u16,
    },
    /// An earlier change of the members is not committed yet.
    #[error(
        "another change of the members is not committed yet; check that a majority of the nodes runs, and try again"
    )]
    ChangeInProgress,
    /// The function of [`Cluster::with_check`](crate::Cluster::with_check) has ended the call. The client remains usable.
    #[error("interrupted by the program")]
    Interrupted,
    /// This process is a fork of the one that opened the client, and must not use its connections.
    #[error("this client belongs to the parent process; open another one after the fork")]
    Forked,
    /// The publisher was [closed](crate::Publisher::close) before every event was acknowledged. Nobody delivers the others any more:
    /// they are lost unless they were already written.
    #[error(
        "{} not acknowledged, and lost unless already written: {reason}; open the producer again, and publish from its next \
         sequence on",
        counted(*waiting as u64, "event is", "events are")
    )]
    #[non_exhaustive]
    NotFlushed {
        /// Events without an acknowledgement.
        waiting: usize,
        /// What went wrong.
        #[source]
        reason: Box<Error>,
    },
    /// The operating system refused a resource.
    #[error("cannot {what}: {text}")]
    System {
        /// The operation.
        what: &'static str,
        /// The system's reason.
        text: String,
    },
    /// A voter can't become a standby node.
    #[error(
        "node {node} is a voter, so it can't be a standby node; remove it with `tercet member remove`, and add it again"
    )]
    MemberVotes {
        /// The node.
        node: u16,
    },
    /// The service's `apply` has failed for this [call](crate::Caller), which is now a dead letter. The caller remains usable.
    #[error("the service has rejected the call{}: {text}", describe_place(*offset))]
    #[non_exhaustive]
    Rejected {
        /// The call's sequence.
        sequence: u64,
        /// Its offset, if the cluster still knows it.
        offset: Option<u64>,
        /// The service's error.
        text: String,
    },
    /// This [call](crate::Caller) was repeated, and the cluster no longer has its reply. The caller remains usable.
    #[error(
        "the call was applied once{}, but its reply is no longer stored; don't send it as a new call, but query the service",
        describe_place(*offset)
    )]
    #[non_exhaustive]
    ReplyForgotten {
        /// The call's sequence.
        sequence: u64,
        /// The offset of the first call, if the cluster still knows it.
        offset: Option<u64>,
    },
    /// The nodes run no service with the name of this [caller](crate::Caller). The caller has ended.
    #[error(
        "the cluster has no service '{}'; `tercet status` shows the service that its nodes run",
        shown(name)
    )]
    #[non_exhaustive]
    NoService {
        /// The name.
        name: String,
    },
}

impl Error {
    pub(crate) const fn events_lost(position: Offset, skipped: Span) -> Self {
        Self::EventsLost { offset: position.0, skipped: Some(skipped.first.0..skipped.next.0) }
    }

    /// Whether no node, leader or progress was found in time. The client remains usable, so repeat the call. Nothing then happens
    /// twice:
    ///
    /// | call | what a repetition does |
    /// |---|---|
    /// | `send`, `try_send` | The event was not taken. It sends it now. |
    /// | `publish` | After [`NotAcknowledged`](Self::NotAcknowledged), call `flush` instead: the publisher has taken the event, and would write another one. After any other error, it publishes the event now. |
    /// | `flush`, `poll`, `next` | It continues to wait. |
    /// | [`Consumer::run`](crate::Consumer::run) | It continues. The handler isn't called again for an event that it has handled successfully. |
    /// | `begin` | It continues to wait. After such an error of `commit` or `fail`, call `begin` too: the attempt has ended. |
    /// | calls of [`Cluster`](crate::Cluster) that open a client | It opens the client. |
    /// | calls of [`Cluster`](crate::Cluster) that change something | It asks for the same state again, for example that a name is deleted. If that is done, because only the answer was lost, it can return an error such as [`UnknownProducer`](Self::UnknownProducer). |
    #[must_use]
    pub const fn is_temporary(&self) -> bool {
        // Exit code 3 means no node, leader or progress in time. But a closed publisher can't continue, and repeating a write with an
        // unknown result could store it twice.
        self.exit_code() == 3 && !matches!(self, Self::NotFlushed { .. } | Self::UnknownResult { .. })
    }

    /// The error of a [`Watcher`](crate::Watcher) as it is shown to people. The text of [`Trimmed`](Self::Trimmed) is for subscribers,
    /// and following it would leave a watcher with wrong rows.
    #[must_use]
    pub fn for_watcher(self) -> Self {
        if matches!(self, Self::Trimmed { .. }) { Self::ChangesDeleted } else { self }
    }

    pub(super) fn system(what: &'static str) -> impl FnOnce(std::io::Error) -> Self {
        move |error| Self::System { what, text: error.to_string() }
    }
}

impl From<EntryError> for Error {
    /// Converts an error of encoding an event.
    fn from(error: EntryError) -> Self {
        match error {
            EntryError::TooLarge { what, bytes, limit } => Self::EventTooLarge { what, bytes, limit },
            EntryError::Topic(rule) => Self::BadName(format!(
                "bad topic: it {rule}; use 1 to 255 bytes without spaces, control characters and '*'"
            )),
            EntryError::Name(rule) => Self::BadName(format!(
                "bad attribute name: it {rule}; use 1 to 255 bytes without control characters"
            )),
            other => Self::BadName(format!("bad event: {other}")),
        }
    }
}
