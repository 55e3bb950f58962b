//! Clusters of real node processes. These tests mostly wait, so they share one program, which runs several at a time.

#[path = "../../../../tests/cluster/mod.rs"]
mod cluster;
mod members;
mod monitoring;
mod paused_leader;
mod producers;
#[path = "../raw/mod.rs"]
mod raw;
mod releases;
mod repair;
mod retention;
mod rollback;
mod services;
