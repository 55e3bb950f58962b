//! The parts that all agents with sockets share: buffers, the table of clients, their permissions, and the reply to their hello.

pub mod access;
pub(super) mod clients;
pub mod connection;
pub mod greeter;
