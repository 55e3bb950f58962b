//! The counters of each agent: a struct for each group of the table in `src/core/base/counter_table.rs`.
//!
//! `new` adds the counters to the node's registry, where `tercet status` finds them. It panics at a second call, because a counter can have
//! only one writer. The agent keeps each counter in a field, so an update needs no lookup by name.

// A counter that nothing writes would always show zero. The structs are defined in this crate so that the compiler finds it.
#![deny(dead_code)]

use tercet_core::base::counter_table::counter_table;
use tercet_core::metrics::{Counter, Counters};

macro_rules! define_counters {
    (NodeMetrics: $($group:ident { $($field:ident $(: $type:ty)? = $name:literal,)* })*) => {$(
        #[derive(Debug)]
        pub(crate) struct $group {
            $(pub(crate) $field: Counter,)*
        }

        impl $group {
            pub(crate) fn new(counters: &Counters) -> Self {
                Self { $($field: counters.register($name),)* }
            }
        }
    )*};
    (PeerMetrics: $($group:ident { $($field:ident $(: $type:ty)? = $name:literal,)* })*) => {$(
        #[derive(Debug)]
        pub(crate) struct $group {
            $(pub(crate) $field: Counter,)*
        }

        impl $group {
            pub(crate) fn new(counters: &Counters, peer: u16) -> Self {
                Self { $($field: counters.register_instance($name, peer),)* }
            }
        }
    )*};
}

counter_table!(define_counters);
