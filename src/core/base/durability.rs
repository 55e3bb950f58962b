//! The durability of a cluster, which its log and its messages contain.

/// When an event counts as stored on a node. It is acknowledged once a majority has stored it.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
#[repr(u8)]
pub enum Durability {
    /// After fdatasync.
    Disk = 1,
    /// After the write to the page cache.
    Memory = 2,
}

impl Durability {
    /// The stored code.
    #[doc(hidden)]
    #[must_use]
    pub const fn code(self) -> u8 {
        self as u8
    }

    /// Decodes a stored code.
    #[doc(hidden)]
    #[must_use]
    pub const fn from_code(code: u8) -> Option<Self> {
        match code {
            1 => Some(Self::Disk),
            2 => Some(Self::Memory),
            _ => None,
        }
    }

    /// The name in settings files and in output.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Disk => "disk",
            Self::Memory => "memory",
        }
    }
}

impl std::fmt::Display for Durability {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.as_str())
    }
}
