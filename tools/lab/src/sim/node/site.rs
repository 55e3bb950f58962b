//! The parameters of one start of a node.

use super::clock::LocalClock;
use super::shape::Shape;
use crate::sim::net::SharedWorld;
use tercet::agent::batcher::RetentionSettings;
use tercet::base::ids::{Incarnation, NodeId};

pub(super) struct Site<'a> {
    pub(super) id: NodeId,
    pub(super) incarnation: Incarnation,
    pub(super) seed: u64,
    pub(super) shape: &'a Shape,
    pub(super) world: &'a SharedWorld,
    pub(super) clock: &'a LocalClock,
    pub(super) cluster_version_max: u32,
    pub(super) retention: RetentionSettings,
}
