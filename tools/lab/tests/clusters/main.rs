//! Real clusters under faults. These tests mostly wait, so they share one program, which runs several at a time.

mod answers;
#[path = "../../../../tests/cluster/mod.rs"]
mod cluster;
mod end_to_end;
mod handshakes;
mod hostile;
mod members;
mod monitoring;
#[path = "../../../../tests/needs/mod.rs"]
mod needs;
mod paused_leader;
mod producers;
mod raw;
mod releases;
mod repair;
mod retention;
mod rollback;
mod scenarios;
mod services;
mod storage_faults;
mod syscalls;
mod yardstick;
