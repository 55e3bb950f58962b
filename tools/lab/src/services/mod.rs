//! Services for real nodes. `tercet-lab tercet+NAME ...` is the command `tercet`, whose node runs that service.

pub mod ledger;

use tercet::cli::ExtendNode;

use self::ledger::{Defect, LEDGER, Ledger};

pub const WITH_LEDGER: &str = "tercet+ledger";
pub const WITH_SLOW_LEDGER: &str = "tercet+slow-ledger";

/// What the program with this name adds to a node.
#[must_use]
pub fn find_program(name: &str) -> Option<ExtendNode> {
    Some(match name {
        "tercet" => |node| node,
        WITH_LEDGER => |node| node.service(LEDGER, Ledger::default),
        "tercet+ledger-that-panics" => |node| node.service(LEDGER, || Ledger::with_defect(Defect::Panics)),
        "tercet+ledger-that-aborts" => |node| node.service(LEDGER, || Ledger::with_defect(Defect::Aborts)),
        "tercet+ledger-that-aborts-in-save" => {
            |node| node.service(LEDGER, || Ledger::with_defect(Defect::AbortsInSave))
        }
        "tercet+ledger-that-aborts-in-query" => {
            |node| node.service(LEDGER, || Ledger::with_defect(Defect::AbortsInQuery))
        }
        WITH_SLOW_LEDGER => |node| node.service(LEDGER, || Ledger::with_defect(Defect::IsSlow)),
        _ => return None,
    })
}
