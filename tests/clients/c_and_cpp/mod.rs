//! The client for C and C++: its header, its installation, and the programs of its documentation.

mod book;
mod documents;
mod header;
mod linking;
