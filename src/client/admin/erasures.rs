//! Asks the leader whether an event was erased from the archive. It changes nothing in the cluster.
//!
//! A client that may read all topics gets the erasures with the archive's rules. Other clients don't, and must ask for each event. `tercet
//! consumer retry` needs the answer to leave out erased dead letters.

use super::{Admin, Verdict};
use crate::base::ids::{LogIndex, Offset};
use crate::client::cluster::Cluster;
use crate::client::error::Error;
use crate::entry::ArchiveRules;
use crate::protocol::archive::{ArchiveAnswer, ArchiveQuestion};

/// A connection to the leader for such questions.
pub(crate) struct HiddenErasures(Admin);

impl Cluster {
    /// Whether these rules may lack their erasures, because of this client's permissions.
    pub(crate) fn may_hide_erasures(&self, rules: &ArchiveRules) -> bool {
        // Only a client with a certificate has limited permissions. Index zero: no entry has set any rules.
        self.credentials.is_some() && rules.erasures.is_empty() && rules.index > LogIndex::ZERO
    }
}

impl HiddenErasures {
    pub(crate) fn open(cluster: &Cluster) -> Result<Self, Error> {
        Admin::new(cluster).map(Self)
    }

    /// `None`: the client may not read this topic.
    pub(crate) fn is_erased(
        &mut self,
        topic: &str,
        offset: Offset,
        key: Option<&[u8]>,
    ) -> Result<Option<bool>, Error> {
        let question =
            ArchiveQuestion::Erased { topic, offset, has_key: key.is_some(), key: key.unwrap_or_default() };
        let answer = self.0.ask_archive(question, |answer| match answer {
            ArchiveAnswer::Erased { is_erased } => Some(Verdict::Done(*is_erased)),
            _ => None,
        });
        match answer {
            Err(Error::Refused { .. }) => Ok(None),
            answer => answer.map(Some),
        }
    }
}
