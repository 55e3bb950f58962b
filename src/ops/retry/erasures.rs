//! Finds out whether single events are erased.
//!
//! `consumer retry` leaves out erased dead letters, and those of erased events. The archive's rules list the
//! erasures, but the cluster can hide some from this client. Then the check asks the cluster.
//!
//! An *erasure* is an order to remove events of a topic: all, those with one key, or the event at one offset. Its *selector* identifies
//! that choice in 16 bytes. The check changes nothing in the cluster.

use std::collections::BTreeMap;

use crate::archive::list_selectors;
use crate::base::ids::Offset;
use crate::client::{Cluster, Error, HiddenErasures};

pub(super) struct ErasureCheck {
    /// For the selector of each erasure: the offset before which it applies.
    known: BTreeMap<[u8; 16], Offset>,
    /// A connection to the leader, if this client's permissions may hide erasures from it.
    hidden: Option<HiddenErasures>,
}

impl ErasureCheck {
    pub(super) fn open(cluster: &Cluster) -> Result<Self, Error> {
        let rules = cluster.archive_state()?.rules;
        Ok(Self {
            known: rules.erasures.iter().map(|erasure| (erasure.selector, erasure.before)).collect(),
            hidden: cluster.may_hide_erasures(&rules).then(|| HiddenErasures::open(cluster)).transpose()?,
        })
    }

    /// Whether an erasure covers this event. `None`: the cluster doesn't tell this client.
    pub(super) fn is_erased(
        &mut self,
        topic: &str,
        offset: Offset,
        key: Option<&[u8]>,
    ) -> Result<Option<bool>, Error> {
        if let Some(hidden) = &mut self.hidden {
            return hidden.is_erased(topic, offset, key);
        }
        let applies = |selector| self.known.get(selector).is_some_and(|before| offset < *before);
        Ok(Some(!self.known.is_empty() && list_selectors(topic, offset, key).iter().any(applies)))
    }
}
