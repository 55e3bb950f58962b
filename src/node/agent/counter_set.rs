//! A macro for the counters of one agent.
//!
//! The generated `new` adds the counters to the node's registry, where `tercet status` finds them. The agent keeps each counter in a field,
//! so an update needs no lookup by name.

/// Declares a struct of counters, and a `new` that registers each under its name.
/// `new` panics if a name is in use, because a counter can have only one writer.
macro_rules! counter_set {
    ($name:ident { $($field:ident = $text:expr,)* }) => {
        #[derive(Debug)]
        pub(super) struct $name {
            $(pub(super) $field: $crate::metrics::Counter,)*
        }

        impl $name {
            pub(super) fn new(counters: &$crate::metrics::Counters) -> Self {
                Self { $($field: counters.register($text),)* }
            }
        }
    };
}

pub(super) use counter_set;
