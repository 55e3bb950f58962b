//! The kinds of errors, for programs that react to them.
//!
//! [`Error`] has too many variants to handle each. So this file groups them by what the program can do next.

use std::fmt;

use crate::error::Error;

/// What a program can do about an [`Error`]. The numbers never change, so other languages can use them.
///
/// ```
/// use tercet::{Cluster, ErrorKind};
///
/// let error = Cluster::new("not an address").unwrap_err();
/// assert_eq!(error.kind(), ErrorKind::BadInput);
/// assert_eq!(error.kind() as u8, 3);
/// ```
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
#[non_exhaustive]
#[repr(u8)]
pub enum ErrorKind {
    /// No node, leader or progress in time. Call again.
    Unavailable = 1,
    /// The event was taken, but isn't acknowledged, so only this process has it for sure. Tell nobody that it was accepted. If the error
    /// [is temporary](Error::is_temporary), keep the process running and call `flush`; don't publish the event again. `source()`
    /// returns the reason.
    NotAcknowledged = 2,
    /// A name, an address, a position or an event is not allowed. Correct it.
    BadInput = 3,
    /// The servers don't serve this client: another cluster, an older version, or no Tercet nodes.
    Refused = 4,
    /// This publisher or consumer has ended. If another copy of the program has opened its name ([`Fenced`](Error::Fenced),
    /// [`ConsumerFenced`](Error::ConsumerFenced)), don't open it again while that copy runs, because the two would end each other
    /// again and again. Otherwise the cluster lacks events, or it was closed too early or reset: open it again to see what is written.
    PublisherEnded = 5,
    /// There are too many producers, members, rows, ids, or acknowledgements that nobody has taken.
    LimitReached = 6,
    /// There is no such producer, member or service, or the events are deleted.
    NotFound = 7,
    /// Events are damaged, lost or out of order. Check the nodes.
    DataLoss = 8,
    /// The cluster can't make this change now.
    Conflict = 9,
    /// The program has ended the call.
    Interrupted = 10,
    /// The operating system refused a resource, or the client belongs to the parent process.
    System = 11,
    /// The id belongs to another event or transaction. Nothing was stored.
    IdReused = 12,
    /// The sequences belong to other events, or that can't be ruled out. Nothing was stored.
    SequenceReused = 13,
    /// The service has failed to apply this call. Later calls can succeed.
    Rejected = 14,
    /// The call was applied once, but its reply is no longer stored.
    ReplyForgotten = 15,
}

impl Error {
    /// What can be done about it.
    #[must_use]
    #[allow(clippy::too_many_lines, reason = "a plain list of all errors")]
    pub const fn kind(&self) -> ErrorKind {
        match self {
            Self::NoNodeReachable { .. }
            | Self::NotAccepted { .. }
            | Self::NoLeader { .. }
            | Self::NoProgress { .. }
            | Self::Unreachable { .. }
            | Self::NotReady { .. }
            | Self::NoAnswer { .. } => ErrorKind::Unavailable,
            Self::NotAcknowledged { .. } | Self::UnknownResult { .. } => ErrorKind::NotAcknowledged,
            Self::BadServers { .. }
            | Self::BadCertificate { .. }
            | Self::BadName(_)
            | Self::BadAddress { .. }
            | Self::EventTooLarge { .. }
            | Self::TooManyOutputs { .. }
            | Self::QueryFailed { .. }
            | Self::NotBegun
            | Self::OffsetBeyondEnd { .. }
            | Self::WrongPosition { .. } => ErrorKind::BadInput,
            Self::WrongCluster { .. }
            | Self::WrongPort { .. }
            | Self::Tls { .. }
            | Self::Refused { .. }
            | Self::NotAllowed { .. }
            | Self::NeedsUpgrade { .. } => ErrorKind::Refused,
            Self::Fenced { .. }
            | Self::IdentityExpired { .. }
            | Self::SequenceGap { .. }
            | Self::ConsumerFenced { .. }
            | Self::ConsumerReset { .. }
            | Self::NotFlushed { .. } => ErrorKind::PublisherEnded,
            Self::TooManyProducers { .. }
            | Self::TooManyMembers
            | Self::TablesFull { .. }
            | Self::IdsFull { .. }
            | Self::AcksNotTaken { .. } => ErrorKind::LimitReached,
            Self::UnknownProducer { .. }
            | Self::UnknownConsumer { .. }
            | Self::UnknownLetter { .. }
            | Self::NoService { .. }
            | Self::UnknownMember { .. }
            | Self::DeletedUnread { .. }
            | Self::TimeTrimmed { .. }
            | Self::ChangesDeleted
            | Self::Trimmed { .. } => ErrorKind::NotFound,
            Self::Corrupt { .. }
            | Self::OffsetGap { .. }
            | Self::BadCopy { .. }
            | Self::BeyondEnd { .. }
            | Self::EventsLost { .. }
            | Self::ReadFailed { .. } => ErrorKind::DataLoss,
            Self::NotDeleted { .. }
            | Self::NotAVoter { .. }
            | Self::TransferTimedOut { .. }
            | Self::TransferInProgress
            | Self::MemberReformatted { .. }
            | Self::MemberLeads { .. }
            | Self::MemberVotes { .. }
            | Self::NoNewIncarnation { .. }
            | Self::IncarnationNotSeen { .. }
            | Self::MemberWorks { .. }
            | Self::UsedDirectory { .. }
            | Self::NotCaughtUp { .. }
            | Self::NoQuorumWithout { .. }
            | Self::Conflict { .. }
            | Self::WrongClock { .. }
            | Self::NeedsChoice { .. }
            | Self::LockLost { .. }
            | Self::ChangeInProgress => ErrorKind::Conflict,
            Self::IdReused { .. } => ErrorKind::IdReused,
            Self::SequenceReused { .. } => ErrorKind::SequenceReused,
            Self::Rejected { .. } => ErrorKind::Rejected,
            Self::ReplyForgotten { .. } => ErrorKind::ReplyForgotten,
            Self::Interrupted => ErrorKind::Interrupted,
            Self::Forked | Self::System { .. } => ErrorKind::System,
        }
    }

    /// The exit code of the command `tercet`: 3 for no node, leader or progress in time, 2 for mistakes of the user, 4
    /// for lost, reordered or corrupt data, 5 after an interruption, 1 for the rest.
    #[must_use]
    pub const fn exit_code(&self) -> u8 {
        match self {
            // Scripts take the other codes as 'not stored'.
            Self::UnknownResult { reason } => {
                if reason.exit_code() == 5 {
                    5
                } else {
                    3
                }
            }
            Self::NotAcknowledged { reason, .. } | Self::NotFlushed { reason, .. } => reason.exit_code(),
            Self::NoNewIncarnation { .. }
            | Self::IncarnationNotSeen { .. }
            | Self::MemberWorks { .. }
            | Self::NotCaughtUp { .. }
            | Self::NoQuorumWithout { .. }
            | Self::ChangeInProgress
            | Self::TablesFull { .. }
            | Self::IdsFull { .. } => 3,
            Self::WrongCluster { .. }
            | Self::WrongPort { .. }
            | Self::Tls { .. }
            | Self::SequenceGap { .. } => 2,
            Self::QueryFailed { .. } | Self::ReadFailed { .. } => 1,
            _ => match self.kind() {
                ErrorKind::BadInput | ErrorKind::IdReused | ErrorKind::SequenceReused => 2,
                ErrorKind::Unavailable => 3,
                ErrorKind::DataLoss => 4,
                ErrorKind::Interrupted => 5,
                _ => 1,
            },
        }
    }
}

impl fmt::Debug for Error {
    /// The whole message, because a `main` that returns an error prints it like this.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self} ({:?})", self.kind())
    }
}
