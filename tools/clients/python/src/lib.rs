//! The client for Python. Its classes have the docstrings and the types of the package's stub; see [`hint`].

mod arrow;
mod async_calls;
mod call;
mod caller;
mod cluster;
mod consumer;
mod ending;
mod error;
mod event;
mod handle;
mod hint;
mod log;
mod loops;
mod outputs;
mod pickle;
mod publisher;
mod selection;
mod status;
mod subscriber;
mod table;
mod time;
mod transaction;
mod watcher;
mod workers;

/// The part of the package `tercet` that is written in Rust.
#[pyo3::pymodule(name = "_tercet")]
mod module {
    #[pymodule_export]
    use crate::async_calls::{AsyncCall, AsyncCalls};
    #[pymodule_export]
    use crate::caller::{Caller, Reply};
    #[pymodule_export]
    use crate::cluster::Cluster;
    #[pymodule_export]
    use crate::consumer::{Consumer, ConsumerLoop};
    #[pymodule_export]
    use crate::event::{Ack, Event};
    #[pymodule_export]
    use crate::outputs::Outputs;
    #[pymodule_export]
    use crate::publisher::Publisher;
    #[pymodule_export]
    use crate::status::{ConsumerStatus, NodeStatus};
    #[pymodule_export]
    use crate::subscriber::Subscriber;
    #[pymodule_export]
    use crate::table::{Row, Table, TableStatus};
    #[pymodule_export]
    use crate::time::{Lock, Timer};
    #[pymodule_export]
    use crate::transaction::{Committed, Transaction};
    #[pymodule_export]
    use crate::watcher::{Change, Watcher};
    use pyo3::prelude::*;

    #[pymodule_init]
    fn start(py: Python<'_>) -> PyResult<()> {
        crate::log::start(py)
    }
}
