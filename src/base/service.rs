//! The condition of a node's service. Nodes send it to each other, and `tercet status` shows it.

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
    /// It waits until the cluster has its name.
    Waiting = 1,
    /// It loads the saved state.
    Loading = 2,
    Running = 3,
    /// It waits until more of its outputs are in the log.
    Paused = 4,
    /// It is slow, or hangs.
    Behind = 5,
    /// The node's log begins after the saved state, so it waits for the next one.
    LacksState = 6,
    /// It has a defect.
    Stopped = 7,
    /// It can't begin, because of its name or the cluster version.
    Refused = 8,
}

impl ServiceCondition {
    const ALL: [(Self, &'static str); 9] = [
        (Self::None, "none"),
        (Self::Waiting, "waiting"),
        (Self::Loading, "loading"),
        (Self::Running, "running"),
        (Self::Paused, "paused"),
        (Self::Behind, "behind"),
        (Self::LacksState, "lacks_state"),
        (Self::Stopped, "stopped"),
        (Self::Refused, "refused"),
    ];

    pub fn from_code(code: u64) -> Option<Self> {
        Self::ALL.get(usize::try_from(code).ok()?).map(|(condition, _)| *condition)
    }

    pub const fn name(self) -> &'static str {
        Self::ALL[self as usize].1
    }

    /// Whether outputs would be written in time if this node led.
    pub const fn is_working(self) -> bool {
        matches!(self, Self::Waiting | Self::Running | Self::Paused)
    }
}
