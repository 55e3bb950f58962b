//! The client for C and C++: its header, its installation, and the programs of its documentation.

#[path = "../cluster/mod.rs"]
mod cluster;
mod documents;
#[path = "../files/mod.rs"]
mod files;
mod header;
#[path = "../clients/install.rs"]
mod install;
#[path = "../clients/ledger.rs"]
mod ledger;
