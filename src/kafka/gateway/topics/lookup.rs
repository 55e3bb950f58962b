//! Whether a topic exists: it has events, or a client has created it.
//!
//! No single place knows that. A lookup combines the high watermarks, the table of created topics, and the topics that wait for
//! that table. If the login may not read these, the gateway's own account helps. A lookup writes nothing to the cluster.
//!
//! In memory, `Lookup::new` updates the high watermarks, and drops the waiting (*unstored*) topics that were deleted meanwhile.

use std::collections::BTreeSet;

use super::unknown_topic;
use crate::client::Error;
use crate::kafka::gateway::Gateway;
use crate::kafka::gateway::account::{Account, Needs, unless_refused};
use crate::kafka::gateway::created::{Created, unless_lasting};
use crate::kafka::gateway::deletions::Deletion;
use crate::kafka::gateway::warnings::warn;
use crate::kafka::wire::{Code, Refusal};

/// An account whose high watermarks were updated for this request.
#[derive(Clone, Copy)]
pub struct Lookup<'a> {
    account: &'a Account,
    /// The account whose watermarks are used: the gateway's if the login may read nothing. `None`: neither account may read.
    counting: Option<&'a Account>,
}

impl<'a> Lookup<'a> {
    pub fn new(account: &'a Account, topics: &[&str]) -> Result<Self, Error> {
        let mut lookup = Self { account, counting: None };
        for candidate in [account].into_iter().chain(account.of_gateway()) {
            if unless_refused(candidate.ends.update(topics))?.is_some() {
                lookup.counting = Some(candidate);
                break;
            }
        }
        account
            .created
            .unstored
            .lock()
            .retain(|topic, unstored| unstored.start >= lookup.deletion_start(topic));
        Ok(lookup)
    }

    pub fn last_deletion(self, topic: &str) -> Option<Deletion> {
        self.counting?.ends.watermarks().deletions.find(topic)
    }

    /// Zero: the topic was never deleted.
    pub fn deletion_start(self, topic: &str) -> u64 {
        self.last_deletion(topic).map_or(0, |deletion| deletion.start)
    }

    /// Warns if a new rule of the archive also keeps records from before the topic's deletion. A rule includes all events still stored.
    pub fn warn_of_deleted_records(self, topic: &str) {
        let start = self.deletion_start(topic);
        let may_have_some = self.counting.is_some_and(|counting| {
            // An account's watermarks leave out the topics that it may not read, so assume that deleted records remain.
            if start > 0 && counting.ends.check_readable(topic).is_err() {
                return true;
            }
            let watermarks = counting.ends.watermarks();
            let first_stored = watermarks.first_stored(topic);
            first_stored < start && first_stored <= watermarks.last_offset(topic)
        });
        if may_have_some {
            warn(format_args!(
                "the rule for '{topic}' also keeps its deleted records before offset {start}, which only Tercet's own readers get; to remove them, use `tercet topic erase`"
            ));
        }
    }

    fn may_read_any(self) -> bool {
        self.counting.is_some_and(|counting| counting.id == self.account.id)
    }

    pub fn list(self) -> Result<BTreeSet<String>, Error> {
        let mut all = unless_lasting(self.list_created())?.unwrap_or_default();
        all.extend(self.account.created.unstored.lock().keys().cloned());
        if self.may_read_any() {
            let ends = &self.account.ends;
            let counted = ends.watermarks().list_topics()?;
            let mut uncreated = counted.iter().filter(|topic| !all.contains(*topic));
            // `has_counted_events` notes in the watermarks which topics have no event left, so the second list leaves these topics out.
            if let Err(error) = uncreated.try_for_each(|topic| ends.has_counted_events(topic).map(drop)) {
                warn(format_args!("lists can show topics whose events are all erased: {error}"));
            }
            all.extend(ends.watermarks().list_topics()?);
        } else {
            warn(
                "a login may read no events, so its list of topics has only those that clients have created",
            );
        }
        Ok(all)
    }

    /// The topics in the table. If only the gateway may read the table, the login gets just the topics that it may read or publish.
    fn list_created(self) -> Result<BTreeSet<String>, Error> {
        let all = match (self.account.created.list(), self.account.of_gateway()) {
            (Err(Error::Refused { .. }), Some(gateway)) => gateway.created.list()?,
            (own, _) => return Ok(own?.into_keys().collect()),
        };
        let mut allowed = BTreeSet::new();
        for topic in all.into_keys() {
            if self.account.is_allowed(&topic, Needs::ReadOrPublish)? {
                allowed.insert(topic);
            }
        }
        Ok(allowed)
    }

    /// `None`: no client has created the topic, or the login may not know that.
    pub fn read_created(self, topic: &str) -> Result<Option<Created>, Error> {
        let stored =
            self.account.with_rights(topic, Needs::ReadOrPublish, |acting| acting.created.read(topic));
        let unstored = || {
            let settings = self.account.created.unstored.lock().get(topic)?.settings.clone();
            Some(Created { settings, version: None })
        };
        Ok(unless_lasting(stored)?.flatten().or_else(unstored))
    }

    /// Whether the topic has events, or was created. `None`: the permissions don't allow an answer.
    pub fn exists(self, topic: &str) -> Result<Option<bool>, Error> {
        let has_events = self.may_read_any() && self.account.ends.has_counted_events(topic)?;
        if has_events || self.read_created(topic)?.is_some() {
            return Ok(Some(true));
        }
        // Finding no events proves nothing yet, because the watermarks leave out unreadable topics and uncounted parts of the archive.
        let exists = unless_refused(self.account.with_rights(topic, Needs::Publish, |acting| {
            acting.ends.check_readable(topic)?;
            if self.counting.is_none_or(|counting| counting.id != acting.id) {
                acting.ends.update(&[topic])?;
            }
            Ok(acting.ends.has_counted_events(topic)? || acting.ends.watermarks().has_events(topic)?)
        }))?;
        if exists.is_none() {
            self.account.warn_of_unreadable(
                topic,
                "a login can create it twice, or write to it after its deletion",
            )?;
        }
        Ok(exists)
    }

    /// Fails for a name that a request can't use unless it creates the topic. With `must_exist`, the topic must exist even without
    /// `--strict-topics`.
    pub fn check_known(self, gateway: &Gateway, topic: &str, must_exist: bool) -> Result<(), Refusal> {
        let was_deleted = gateway.allows_delete && self.last_deletion(topic).is_some();
        if !(must_exist || was_deleted || gateway.has_strict_topics) {
            return Ok(());
        }
        match self.exists(topic)? {
            Some(false) => Err(unknown_topic()),
            None if gateway.has_strict_topics => Err(Code::TopicAuthorizationFailed.because(
                "this client may not read it, and so can't know whether it exists; allow that, or give the gateway a --tls-cert that may",
            )),
            // A program that may not read a topic has no state in it.
            Some(true) | None => Ok(()),
        }
    }
}
