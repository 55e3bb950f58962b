//! Whether a topic exists: it has events, or a client has created it.
//!
//! No single place knows that. A lookup combines the high watermarks and the table of created topics. If the login may not read these, the
//! gateway's own account helps. A lookup updates the high watermarks, and writes nothing to the cluster.

use std::collections::{BTreeMap, BTreeSet};

use tercet_client::Error;

use super::unknown_topic;
use crate::kafka::gateway::Gateway;
use crate::kafka::gateway::account::{Account, Needs, unless_refused};
use crate::kafka::gateway::created::{Created, is_changelog};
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

impl Gateway {
    /// `None`: no client has created the topic. Only a gateway without strict topics works without the permission to know that.
    pub(super) fn read_created(&self, account: &Account, topic: &str) -> Result<Option<Created>, Error> {
        match account.read_created(topic) {
            Err(Error::Refused { .. }) if !self.has_strict_topics => Ok(None),
            created => created,
        }
    }

    /// The row of a topic that must exist. A topic that only has events gets the default one.
    pub(super) fn read_existing(&self, account: &Account, topic: &str) -> Result<Created, Refusal> {
        if let Some(created) = self.read_created(account, topic)? {
            return Ok(created);
        }
        Lookup::new(account, &[topic])?.check_written(self, topic, is_changelog(topic))?;
        Ok(Created::default())
    }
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
        Ok(lookup)
    }

    pub fn last_deletion(self, topic: &str) -> Option<Deletion> {
        self.counting?.ends.watermarks().deletions.find(topic)
    }

    fn may_read_any(self) -> bool {
        self.counting.is_some_and(|counting| counting.id == self.account.id)
    }

    /// The topics with events. It doesn't ask whether those of a topic that `is_created` are all erased.
    pub fn list_written(self, is_created: impl Fn(&str) -> bool) -> Result<BTreeSet<String>, Error> {
        if !self.may_read_any() {
            warn(
                "a login may read no events, so its list of topics has only those that clients have created",
            );
            return Ok(BTreeSet::new());
        }
        let ends = &self.account.ends;
        let counted = ends.watermarks().list_topics()?;
        let mut uncreated = counted.iter().filter(|topic| !is_created(topic));
        // `has_counted_events` notes in the watermarks which topics have no event left, so the second list leaves these topics out.
        if let Err(error) = uncreated.try_for_each(|topic| ends.has_counted_events(topic).map(drop)) {
            warn(format_args!("lists can show topics whose events are all erased: {error}"));
        }
        ends.watermarks().list_topics()
    }

    /// The topics in the table. If only the gateway may read the table, the login gets just the topics that it may read or publish.
    pub fn list_created(self) -> Result<BTreeMap<String, Result<Created, Error>>, Error> {
        let all = match (self.account.created.list(), self.account.of_gateway()) {
            (Err(Error::Refused { .. }), Some(gateway)) => gateway.created.list()?,
            (own, _) => return own,
        };
        let mut allowed = BTreeMap::new();
        for (topic, created) in all {
            if self.account.is_allowed(&topic, Needs::ReadOrPublish)? {
                allowed.insert(topic, created);
            }
        }
        Ok(allowed)
    }

    /// Whether the topic was created, or has events. `None`: the permissions don't allow an answer.
    pub fn exists(self, topic: &str) -> Result<Option<bool>, Error> {
        match unless_refused(self.account.read_created(topic))?.flatten() {
            Some(_) => Ok(Some(true)),
            None => self.has_events(topic),
        }
    }

    /// `None`: the permissions don't allow an answer.
    pub fn has_events(self, topic: &str) -> Result<Option<bool>, Error> {
        if self.may_read_any() && self.account.ends.has_counted_events(topic)? {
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

    /// For a topic without a row: fails if a request can't use it. With `must_exist`, it needs events even without strict topics.
    pub fn check_written(self, gateway: &Gateway, topic: &str, must_exist: bool) -> Result<(), Refusal> {
        let was_deleted = self.last_deletion(topic).is_some();
        if !(must_exist || was_deleted || gateway.has_strict_topics) {
            return Ok(());
        }
        match self.has_events(topic)? {
            Some(false) => Err(unknown_topic()),
            None if gateway.has_strict_topics => Err(Code::TopicAuthorizationFailed.because(
                "this client may not read it, and so can't know whether it exists; allow that, or give the gateway a --tls-cert that may",
            )),
            // A program that may not read a topic has no state in it.
            Some(true) | None => Ok(()),
        }
    }
}
