//! A Kafka client's connection without a socket, so that the simulator can test the gateway's real code.
//!
//! Each method calls the same code as a request in `server/connection.rs`, but takes and returns decoded values. So the effects are the
//! same too: a session publishes events, creates and deletes topics, joins groups and commits offsets.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::account::Account;
use super::fetch::Fetching;
use super::list_offsets::list_offsets;
use super::offsets::Groups;
use super::produce::Publishing;
use super::{Gateway, topics};
use crate::kafka::wire::response::{Committed, Fetched, Found, Joined, Produced};
use crate::kafka::wire::{Caller, Code, Fetch, Join, NewTopic, Partition, Produce, Writer};

pub struct Session<'a> {
    gateway: &'a Gateway,
    account: Arc<Account>,
    accepted: Duration,
    publishing: Publishing<'a>,
    fetching: Fetching<'a>,
}

impl<'a> Session<'a> {
    pub fn new(gateway: &'a Gateway, number: u64, accepted: Duration) -> Self {
        let publishing = Publishing::new(gateway, number, accepted);
        let fetching = Fetching::new(gateway, number);
        Self { gateway, account: gateway.accounts().remove(0), accepted, publishing, fetching }
    }

    /// A connection does this before each request. False: it must close.
    pub fn poll(&mut self) -> bool {
        self.publishing.poll().is_ok()
    }

    pub fn unverified_batches(&self) -> u64 {
        self.gateway.counts.unverified_batches.load(Ordering::Relaxed)
    }

    /// `None`: the connection must close.
    pub fn list_topics(&self) -> Option<Vec<String>> {
        let metadata = topics::metadata(self.gateway, &self.account, None, false).ok()?;
        Some(metadata.topics.into_iter().map(|topic| topic.name).collect())
    }

    /// Asks for metadata, and forbids creation. Returns the number of partitions.
    pub fn look_up(&self, topic: &str) -> Result<i32, Code> {
        let metadata = topics::metadata(self.gateway, &self.account, Some(&[topic]), false);
        let layout = metadata.expect("only a list fails as a whole").topics.remove(0).layout?;
        layout.leader.map(|_| layout.partitions).ok_or(Code::LeaderNotAvailable)
    }

    pub fn create(&self, topic: NewTopic<'_>) -> Result<(), Code> {
        self.change().create_topics(&[topic]).remove(0).result.map_err(|refusal| refusal.code)
    }

    pub fn delete(&self, topic: &str) -> Result<(), Code> {
        self.change().delete_topics(&[topic]).remove(0).result.map_err(|refusal| refusal.code)
    }

    fn change(&self) -> topics::Change<'_> {
        let Self { gateway, accepted, .. } = *self;
        topics::Change { gateway, account: &self.account, accepted, timeout_ms: 0, only_validates: false }
    }

    /// All requests are in flight together. If responses are missing, the connection must close.
    pub fn produce(&mut self, requests: &[Produce<'_>]) -> Vec<Produced> {
        let start = |request| self.publishing.start(&self.account, "a client", request, Writer::new(0), None);
        // The caller notices an error by the missing responses.
        let _ = requests.iter().try_for_each(start).and_then(|()| self.publishing.finish_all());
        let mut all = Vec::new();
        let Ok(()) = self.publishing.respond(|_, batches| {
            all.extend(batches.iter().map(|batch| batch.value.clone()));
            Ok::<_, !>(())
        });
        all
    }

    pub fn fetch(&mut self, request: &Fetch<'_>) -> Vec<Result<Fetched, Code>> {
        let (partitions, _share) = self.fetching.answer(&self.account, request);
        partitions.into_iter().map(|partition| partition.value).collect()
    }

    pub fn list_offset(&self, partition: Partition<&str, i64>) -> Result<Found, Code> {
        list_offsets(&self.account, &[partition]).remove(0).value
    }

    /// Joins, and ends the rebalance.
    pub fn join(&self, join: &Join<'_>) -> Result<Joined, Code> {
        let name = self.groups().resolve(join.caller.group)?;
        let coordinator = &self.gateway.coordinator;
        let joined = coordinator.join(&self.account, &name, join, "client", [0; 4].into())?;
        let caller = Caller { generation: joined.generation, member_id: &joined.member_id, ..join.caller };
        coordinator.sync(&name, &caller, &[]).map(|_| joined)
    }

    pub fn commit(&self, caller: &Caller<'_>, offset: Partition<&str, i64>) -> Result<(), Code> {
        self.groups().commit(caller, &[offset]).remove(0).value
    }

    pub fn committed(&self, group: &str, partition: Partition<&str, ()>) -> Committed {
        self.groups().fetch(group, Some(&[partition])).partitions.remove(0).value
    }

    fn groups(&self) -> Groups<'_> {
        Groups { gateway: self.gateway, account: &self.account }
    }
}
