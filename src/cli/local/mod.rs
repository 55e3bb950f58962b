//! The clusters and certificates that commands make on this machine, and the check of a data directory.

pub mod certs;
pub mod cluster;
pub mod verify;
