//! The command line, as its users see it.

mod arguments;
mod backup;
mod bench;
mod causes;
mod certificate_files;
mod certs;
mod cluster_ids;
mod config;
mod confirm;
mod consumers;
mod demo;
mod expiry;
mod ids;
mod monitoring;
mod permissions;
mod pipes;
mod playbooks;
mod publish;
mod reference;
mod releases;
mod security;
mod selections;
mod start;
mod time_windows;
mod topics;
mod web;
