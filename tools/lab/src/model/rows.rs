//! The bounds that are checked: the short rows by a test, all rows by `tercet-lab model`.

use crate::model::bounds::Promises;
use crate::model::cluster::Bounds;

pub struct Row {
    pub name: &'static str,
    /// It is the same in every run. Another number means that the model or Raft has changed: check why.
    pub states: usize,
    pub bounds: Bounds,
    /// Whether a test checks this row.
    pub is_short: bool,
}

const fn short(name: &'static str, states: usize, bounds: Bounds) -> Row {
    Row { name, states, bounds, is_short: true }
}

const fn long(name: &'static str, states: usize, bounds: Bounds) -> Row {
    Row { name, states, bounds, is_short: false }
}

const MINIMAL: Bounds = Bounds::MINIMAL;
const CHANGING: Bounds = Bounds { learners: 1, changes: 2, ..MINIMAL };
pub const PROMISING: Bounds = Bounds { proposals: 1, promises: Promises::Right, ..MINIMAL };

pub const ROWS: &[Row] = &[
    short("election, entry, crash", 56_162, Bounds { proposals: 1, crashes: 1, ..MINIMAL }),
    long("election, two entries, two crashes", 3_776_223, Bounds { proposals: 2, crashes: 2, ..MINIMAL }),
    long(
        "election with pre-votes, entry, crash",
        242_203,
        Bounds { proposals: 1, crashes: 1, pre_votes: true, ..MINIMAL },
    ),
    long("election, entry, two messages per link", 1_501_820, Bounds { proposals: 1, link: 2, ..MINIMAL }),
    short("election, heartbeat, crash", 39_385, Bounds { heartbeats: 1, crashes: 1, ..MINIMAL }),
    short("two elections", 62_037, Bounds { elections: 2, ..MINIMAL }),
    short("two elections, crash", 352_608, Bounds { elections: 2, crashes: 1, ..MINIMAL }),
    long("two elections, two crashes", 929_330, Bounds { elections: 2, crashes: 2, ..MINIMAL }),
    long("two elections, entry", 1_590_391, Bounds { elections: 2, proposals: 1, ..MINIMAL }),
    long("two elections, two messages per link", 1_735_216, Bounds { elections: 2, link: 2, ..MINIMAL }),
    long(
        "two elections, entry, crash",
        10_991_496,
        Bounds { elections: 2, proposals: 1, crashes: 1, ..MINIMAL },
    ),
    long("three elections", 3_022_461, Bounds { elections: 3, ..MINIMAL }),
    short("3-4-3", 194_803, CHANGING),
    long("3-4-3, crash", 1_146_437, Bounds { crashes: 1, ..CHANGING }),
    short("torn log, two elections", 885_988, Bounds { elections: 2, tears: 1, ..MINIMAL }),
    long(
        "torn log, two elections, crash",
        4_807_049,
        Bounds { elections: 2, tears: 1, crashes: 1, ..MINIMAL },
    ),
    // It has as many states as the row without the standby node, which changes nothing.
    long(
        "torn log, two elections, standby",
        885_988,
        Bounds { elections: 2, tears: 1, learners: 1, are_standbys: true, ..MINIMAL },
    ),
    long("standby, learner, voter", 347_179, Bounds { are_standbys: true, ..CHANGING }),
    short("transfer", 29_623, Bounds { transfers: 1, ..MINIMAL }),
    long("transfer, entry", 590_667, Bounds { transfers: 1, proposals: 1, ..MINIMAL }),
    long("transfer, crash", 152_032, Bounds { transfers: 1, crashes: 1, ..MINIMAL }),
    long("transfer, two elections", 2_399_178, Bounds { transfers: 1, elections: 2, ..MINIMAL }),
    short("read", 1_603, Bounds { reads: 1, ..MINIMAL }),
    long("read, two elections", 713_196, Bounds { reads: 1, elections: 2, ..MINIMAL }),
    short("promises: crash", 74_747, Bounds { crashes: 1, ..PROMISING }),
    long("promises: read", 223_562, Bounds { reads: 1, ..PROMISING }),
    long("promises: two elections", 2_074_266, Bounds { elections: 2, ..PROMISING }),
    long("promises: torn log", 234_127, Bounds { tears: 1, ..PROMISING }),
    long("promises: 3-4-3", 239_797, Bounds { promises: Promises::Right, ..CHANGING }),
    short("checkpoint: election, entry", 52_190, Bounds { trims: 1, proposals: 1, ..MINIMAL }),
    long("checkpoint: two elections", 364_278, Bounds { trims: 1, elections: 2, ..MINIMAL }),
    long(
        "checkpoint: two elections, crash",
        1_993_988,
        Bounds { trims: 1, elections: 2, crashes: 1, ..MINIMAL },
    ),
];
