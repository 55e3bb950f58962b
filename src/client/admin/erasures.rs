//! Finds out whether single events are erased.
//!
//! A client that may read all topics gets the erasures with the rules. Any other one gets none, and must ask for each event.

use std::collections::BTreeMap;

use super::Admin;
use super::Verdict;
use super::archive::unless_old;
use crate::archive::list_selectors;
use crate::base::ids::{LogIndex, Offset};
use crate::client::cluster::Cluster;
use crate::client::error::Error;
use crate::entry::ArchiveRules;
use crate::protocol::archive::{ArchiveAnswer, ArchiveQuestion};

pub(crate) struct ErasureCheck {
    /// For the selector of each erasure: the offset before which it applies.
    known: BTreeMap<[u8; 16], Offset>,
    /// Only if the erasures may be hidden.
    leader: Option<Admin>,
}

impl Cluster {
    /// Whether these rules may lack their erasures, because of this client's permissions.
    pub(crate) fn may_hide_erasures(&self, rules: &ArchiveRules) -> bool {
        self.credentials.is_some() && rules.erasures.is_empty() && rules.index > LogIndex::ZERO
    }
}

impl ErasureCheck {
    pub(crate) fn open(cluster: &Cluster) -> Result<Self, Error> {
        let mut admin = Admin::new(cluster)?;
        let rules = unless_old(admin.archive_state())?.map(|state| state.rules).unwrap_or_default();
        Ok(Self {
            known: rules.erasures.iter().map(|erasure| (erasure.selector, erasure.before)).collect(),
            leader: cluster.may_hide_erasures(&rules).then_some(admin),
        })
    }

    /// `None`: the client may not read this topic, or the leader runs release 0.4 and doesn't say.
    pub(crate) fn is_erased(
        &mut self,
        topic: &str,
        offset: Offset,
        key: Option<&[u8]>,
    ) -> Result<Option<bool>, Error> {
        let Some(leader) = &mut self.leader else {
            let applies = |selector| self.known.get(selector).is_some_and(|before| offset < *before);
            return Ok(Some(
                !self.known.is_empty() && list_selectors(topic, offset, key).iter().any(applies),
            ));
        };
        let question =
            ArchiveQuestion::Erased { topic, offset, has_key: key.is_some(), key: key.unwrap_or_default() };
        let answer = leader.ask_archive(question, |answer| match answer {
            ArchiveAnswer::Erased { is_erased } => Some(Verdict::Done(*is_erased)),
            _ => None,
        });
        match answer {
            Err(Error::Refused { .. }) => Ok(None),
            answer => unless_old(answer),
        }
    }
}
