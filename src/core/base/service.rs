//! The kinds of state machines in a node, and their conditions. Nodes send the condition to each other, and `tercet status` shows
//! it.

/// A node can run two state machines, each with its own thread and saved state.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ServiceKind {
    /// The service of the program that contains the node.
    Program = 0,
    Tables = 1,
}

impl ServiceKind {
    pub const ALL: [Self; 2] = [Self::Program, Self::Tables];

    /// The word for this kind in messages.
    pub const fn noun(self) -> &'static str {
        match self {
            Self::Program => "service",
            Self::Tables => "table store",
        }
    }
}

/// The numbers are sent and shown in metrics, so they must never change.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum ServiceCondition {
    /// The node has no service.
    #[default]
    None = 0,
    /// The service waits until the cluster has stored the service's name.
    Waiting = 1,
    /// The service loads its snapshot.
    Loading = 2,
    Running = 3,
    /// The service waits until more of its outputs are in the log.
    Paused = 4,
    /// The service is slow, or hangs.
    Behind = 5,
    /// The node's log begins after the last snapshot, so the service waits for the next snapshot.
    LacksState = 6,
    /// The service has a defect.
    Stopped = 7,
    /// The service can't begin, because of its name.
    Refused = 8,
    /// A majority had another state, so the service waits for their snapshot.
    Outvoted = 9,
}

impl ServiceCondition {
    /// In the order of the numbers.
    const ALL: [(Self, &'static str); 10] = [
        (Self::None, "none"),
        (Self::Waiting, "waiting"),
        (Self::Loading, "loading"),
        (Self::Running, "running"),
        (Self::Paused, "paused"),
        (Self::Behind, "behind"),
        (Self::LacksState, "lacks_state"),
        (Self::Stopped, "stopped"),
        (Self::Refused, "refused"),
        (Self::Outvoted, "outvoted"),
    ];

    pub fn from_code(code: u64) -> Option<Self> {
        Self::ALL.get(usize::try_from(code).ok()?).map(|(condition, _)| *condition)
    }

    pub const fn name(self) -> &'static str {
        let (_, name) = Self::ALL[self as usize];
        name
    }

    /// Whether the service has a state, and applies events.
    pub const fn has_state(self) -> bool {
        matches!(self, Self::Running | Self::Paused | Self::Behind)
    }

    /// Whether outputs would be written in time if this node led.
    pub const fn is_working(self) -> bool {
        matches!(self, Self::Waiting | Self::Running | Self::Paused)
    }
}

/// The result of the last comparison of the states that has had one. The numbers are shown in metrics.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Agreement {
    #[default]
    Unknown = 0,
    /// A majority of the voters had the same state.
    Majority = 1,
    /// No majority had the same `hash`, or without it the same bytes.
    Split = 3,
}

impl Agreement {
    /// Release 0.6 shows 2 for different bytes.
    pub const fn from_code(code: u64) -> Self {
        match code {
            1 => Self::Majority,
            2 | 3 => Self::Split,
            _ => Self::Unknown,
        }
    }

    pub const fn name(self) -> &'static str {
        match self {
            Self::Unknown => "unknown",
            Self::Majority => "majority",
            Self::Split => "split",
        }
    }
}
