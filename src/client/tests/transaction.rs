//! The results of transactions that only a retry can get.

use std::assert_matches;

use tercet_core::base::ids::{Offset, Sequence};
use tercet_core::protocol::client::{AckKind, AckRun};

use super::fake::{FakeCluster, PRODUCER};
use crate::{Cluster, Committed, Error, Event, Transaction};

/// Commits two events, which get these acknowledgements. `offset` is that of the first, or zero.
fn commit(kinds: [AckKind; 2], offset: u64) -> Result<Committed, Error> {
    let cluster = FakeCluster::start(1);
    let mut write = Transaction::new();
    for (kind, at) in kinds.into_iter().zip(0..) {
        let first_offset = Offset(if offset == 0 { 0 } else { offset + at });
        let run =
            AckRun { producer_id: PRODUCER, first_sequence: Sequence(1 + at), first_offset, count: 1, kind };
        cluster.state().transaction_runs.push(run);
        write.send(Event::new("t", ""));
    }
    Cluster::at(&cluster.addresses)?.transactions().commit(&write)
}

#[test]
fn own_retry_is_no_duplicate() {
    assert_eq!(commit([AckKind::Duplicate; 2], 7), Ok(Committed { offset: 7, is_duplicate: false }));
}

#[test]
fn duplicate_without_an_offset_is_an_unknown_result() {
    for kinds in [[AckKind::DuplicateId, AckKind::NotStored], [AckKind::DuplicateOffsetUnknown; 2]] {
        let error = commit(kinds, 0).unwrap_err();
        assert_matches!(error, Error::UnknownResult { .. });
        assert!(error.to_string().contains("has forgotten"), "{error}");
    }
}
