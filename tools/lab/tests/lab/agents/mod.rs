//! Pitfalls between the core and the disk, the clients or the peers. Each test runs one agent and holds the other
//! ends of its rings, so that it can delay, repeat or drop any message.

mod ack_receiver;
mod batcher;
mod bench;
mod conductor;
mod consumers;
mod delivery;
mod dispatcher;
mod leadership;
mod log_writer;
mod members;
mod peer_sender;
mod pipe;
mod producers;
mod reads;
mod repair;
mod rollback;
mod round_trip;
mod times;
