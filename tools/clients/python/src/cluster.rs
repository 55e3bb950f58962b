//! `tercet.Cluster`.

use std::path::PathBuf;

use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyDict};
use tercet_common::{Pool, Services};

use crate::async_calls::{AsyncCall, AsyncCalls, Owner};
use crate::call::{Timeout, call, check_signals};
use crate::caller::Caller;
use crate::consumer::Consumer;
use crate::error::{bad_input, to_exception};
use crate::event::Data;
use crate::publisher::Publisher;
use crate::selection::{Filters, Start, Time, Until};
use crate::status::{ConsumerStatus, NodeStatus};
use crate::subscriber::Subscriber;
use crate::table::{Table, TableStatus};
use crate::time::Timer;
use crate::transaction::{Committed, Transaction};
use crate::workers;

/// A cluster: where its nodes are, and how long to wait for them. Creating it connects to nothing.
///
/// `servers` is a text such as "10.0.0.1:9001,10.0.0.2:9001,10.0.0.3:9001". Without `servers` and `tls_cert`,
/// the environment variables TERCET_SERVERS and TERCET_TLS_CERT count, as for the command `tercet`. After
/// `timeout` seconds without any progress, a call raises `Unavailable`. The nodes log `client_name`.
/// Calls that wait spin for `spin` seconds before they sleep, without the global lock. That needs a free core.
/// With `retry_forever`, publishers and consumers wait through an outage of any length, and log warnings.
///
/// A cluster can be pickled, so `multiprocessing` can pass it to other processes. Its clients can't.
#[pyclass(frozen, module = "tercet")]
pub struct Cluster {
    cluster: client::Cluster,
    settings: Settings,
    services: Services,
    timers: Pool<client::Timers>,
    transactions: Pool<client::Transactions>,
}

/// The arguments, for other processes.
#[derive(Clone, IntoPyObject)]
struct Settings {
    servers: String,
    tls_cert: Option<PathBuf>,
    timeout: f64,
    client_name: String,
    spin: f64,
    retry_forever: bool,
}

/// A variable of the environment, unless it is empty.
fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

impl Cluster {
    fn commit_and_wait(&self, transaction: &client::Transaction) -> Result<Committed, client::Error> {
        let open = || Ok(self.cluster.transactions());
        self.transactions.with("", open, |client| client.commit(transaction)).map(Committed::from)
    }

    fn with_timers<T: Send>(
        &self,
        py: Python<'_>,
        work: impl Fn(&mut client::Timers) -> Result<T, client::Error> + Send,
    ) -> PyResult<T> {
        call(py, || self.timers.with("", || Ok(self.cluster.timers()), work))
    }
}

impl Cluster {
    fn open_publisher(
        &self,
        name: Option<&str>,
        first_sequence: Option<u64>,
        no_delay: bool,
    ) -> Result<client::Publisher, client::Error> {
        let mut publisher = match name {
            Some(name) => self.cluster.publisher(name)?,
            None => self.cluster.anonymous_publisher()?,
        };
        if let Some(sequence) = first_sequence {
            publisher.set_next_sequence(sequence);
        }
        publisher.set_no_delay(no_delay);
        Ok(publisher)
    }
}

#[pymethods]
impl Cluster {
    #[new]
    #[pyo3(signature = (servers=None, *, tls_cert=None, timeout=30.0, client_name="tercet-python", spin=0.0, retry_forever=false))]
    fn new(
        py: Python<'_>,
        servers: Option<String>,
        tls_cert: Option<PathBuf>,
        timeout: f64,
        client_name: &str,
        spin: f64,
        retry_forever: bool,
    ) -> PyResult<Self> {
        let servers = servers.or_else(|| variable("TERCET_SERVERS")).ok_or_else(|| {
            bad_input("no servers: give their addresses, or set the environment variable TERCET_SERVERS")
        })?;
        let tls_cert = tls_cert.or_else(|| variable("TERCET_TLS_CERT").map(PathBuf::from));
        let limit = Timeout::new(timeout)?;
        let spin_time =
            Timeout::new(spin).map_err(|_| bad_input(format!("bad spin {spin}: use seconds from 0 on")))?;
        // Python ignores Ctrl-C at some places of an import, so calls that wait and log shouldn't import this.
        py.import("logging")?;
        let cluster = call(py, || {
            let cluster = client::Cluster::new(&servers)?
                .with_timeout(limit.get())
                .with_spin(spin_time.get())
                .with_retry_forever(retry_forever)
                .with_client_name(client_name)
                .with_check(check_signals);
            match &tls_cert {
                Some(path) => cluster.with_tls_cert(path),
                None => Ok(cluster),
            }
        })?;
        let client_name = client_name.to_owned();
        let settings = Settings { servers, tls_cert, timeout, client_name, spin, retry_forever };
        Ok(Self {
            cluster,
            settings,
            services: Services::default(),
            timers: Pool::default(),
            transactions: Pool::default(),
        })
    }

    /// Opens a publisher. Open it once, and keep it: any number of threads can use it.
    ///
    /// Only one at a time can use a name, so give each process its own. The cluster remembers the name and
    /// its next sequence, and writes events that are sent again only once. `first_sequence` repeats events
    /// from there on. Without a name, the publisher gets a random one.
    ///
    /// With `no_delay`, each event leaves during the call that sends it. That lowers the highest rate.
    /// Bytes that don't fit into the socket or the shared memory always wait.
    #[pyo3(signature = (name=None, *, first_sequence=None, no_delay=false))]
    fn publisher(
        &self,
        py: Python<'_>,
        name: Option<&str>,
        first_sequence: Option<u64>,
        no_delay: bool,
    ) -> PyResult<Publisher> {
        let publisher = call(py, || Ok(self.open_publisher(name, first_sequence, no_delay)?.into_shared()))?;
        let publisher = Publisher::new(publisher);
        workers::prepare_end(py, None)?;
        Ok(publisher)
    }

    /// Opens a caller of the service with this name. Open it once, and keep it: any number of threads can use it.
    ///
    /// The other arguments are those of `publisher`. If there is no such service, the first call raises `NotFound`.
    #[pyo3(signature = (service, name=None, *, first_sequence=None, no_delay=false))]
    fn caller(
        &self,
        py: Python<'_>,
        service: &str,
        name: Option<&str>,
        first_sequence: Option<u64>,
        no_delay: bool,
    ) -> PyResult<Caller> {
        let caller = call(py, || {
            Ok(self.open_publisher(name, first_sequence, no_delay)?.into_caller(service)?.into_shared())
        })?;
        let caller = Caller::new(caller);
        workers::prepare_end(py, None)?;
        Ok(caller)
    }

    /// Reads events in order. The subscriber is an iterator, which waits for new events.
    ///
    /// `filter` is a topic, a prefix that ends in "*", or a list of up to 32; the default "" selects everything. `start` is
    /// "earliest" (the default), "latest", an offset, a position (`Subscriber.position`), or a `datetime` with a time zone.
    /// If retention has deleted events of that time, this raises `NotFound`.
    ///
    /// The iteration ends before `until`, which is an offset or a `datetime`. With `until_end`, it ends after
    /// the events that the log has at the time of this call.
    ///
    /// With `key`, it gets only the events with exactly this key. The node finds them without reading the whole log.
    #[pyo3(signature = (filter=Filters::all(), *, key=None, start=Start::EARLIEST, until=None, until_end=false),
        text_signature = "($self, filter='', *, key=None, start='earliest', until=None, until_end=False)")]
    fn subscribe(
        &self,
        py: Python<'_>,
        filter: Filters,
        key: Option<Data<'_>>,
        start: Start,
        until: Option<Until>,
        until_end: bool,
    ) -> PyResult<Subscriber> {
        let filters = &filter.list();
        let attributes = &Vec::from_iter(key.as_ref().map(|key| ("key", &*key.0)));
        let read = client::Read { filters, attributes, from: start.0, until: Until::join(until, until_end) };
        let subscriber = call(py, || Ok(self.cluster.open_read(&read)?.into_subscriber()))?;
        Ok(Subscriber::new(subscriber, until_end || until.is_some()))
    }

    /// Opens a consumer: it continues where it stopped, on whatever machine, because the cluster stores its
    /// position.
    ///
    /// `filter` and `start` are those of `subscribe`, but only a new consumer begins at `start`. While
    /// another program uses the name, this one stands by and gets no events. `attempts` says how often an event
    /// is tried before it becomes a dead letter; 0 is for ever. By default, it is tried five times, or for 10
    /// minutes while all events fail.
    ///
    /// `state` is the name of a table that only this consumer writes. `Outputs.get` reads it.
    #[pyo3(signature = (name, filter=Filters::all(), *, start=Start::EARLIEST, attempts=None, state=None),
        text_signature = "($self, name, filter='', *, start='earliest', attempts=None, state=None)")]
    fn consumer(
        &self,
        py: Python<'_>,
        name: &str,
        filter: Filters,
        start: Start,
        attempts: Option<u32>,
        state: Option<&str>,
    ) -> PyResult<Py<Consumer>> {
        let filters = &filter.list();
        let read = client::Read::new(filters, start.0);
        let opened = call(py, || match state {
            Some(table) => self.cluster.table(table)?.open_consumer(name, false, &read),
            None => self.cluster.open_consumer(name, false, &read),
        })?;
        workers::close_at_end(py, Consumer::new(opened, attempts, state.is_some()))
    }

    /// Like `consumer`, but all programs with this name share the events, and take over from each other.
    ///
    /// Events with the same attribute "key" are handled one after the other, in order. Others have no order.
    /// An event can use a row of `state` only if the row's key, up to its first "|", is the event's key.
    #[pyo3(signature = (name, filter=Filters::all(), *, start=Start::EARLIEST, attempts=None, state=None),
        text_signature = "($self, name, filter='', *, start='earliest', attempts=None, state=None)")]
    fn shared_consumer(
        &self,
        py: Python<'_>,
        name: &str,
        filter: Filters,
        start: Start,
        attempts: Option<u32>,
        state: Option<&str>,
    ) -> PyResult<Py<Consumer>> {
        let filters = &filter.list();
        let read = client::Read::new(filters, start.0);
        let opened = call(py, || match state {
            Some(table) => self.cluster.table(table)?.open_consumer(name, true, &read),
            None => self.cluster.open_consumer(name, true, &read),
        })?;
        workers::close_at_end(py, Consumer::new(opened, attempts, state.is_some()))
    }

    /// The table with this name. Nobody creates it: a table exists while it has rows. It connects at its first
    /// call.
    ///
    /// With `force`, its writes may change the state of a consumer, whose program then gets an error.
    #[pyo3(signature = (name, *, force=false))]
    fn table(&self, py: Python<'_>, name: &str, force: bool) -> PyResult<Table> {
        Table::open(py, &self.cluster, name, force)
    }

    /// All tables that have rows and that this client may read, sorted by name.
    fn tables(&self, py: Python<'_>) -> PyResult<Vec<TableStatus>> {
        Ok(call(py, || self.cluster.tables())?.into_iter().map(TableStatus::from).collect())
    }

    /// The delayed events that wait, the earliest first, and at most `count`. `topic` can be a prefix that ends
    /// in "*".
    #[pyo3(signature = (topic="*", *, count=None))]
    fn timers(&self, py: Python<'_>, topic: &str, count: Option<usize>) -> PyResult<Vec<Timer>> {
        let found = self.with_timers(py, |timers| timers.list(topic, count.unwrap_or(usize::MAX)))?;
        Ok(found.into_iter().map(Timer::from).collect())
    }

    /// Cancels a timer. `True`: its event is never published. `False`: there is no such timer, for example because
    /// it has fired.
    fn cancel_timer(&self, py: Python<'_>, topic: &str, name: Data<'_>) -> PyResult<bool> {
        self.with_timers(py, |timers| timers.cancel(topic, &name.0))
    }

    /// Stores all writes of a transaction, and waits until they are durable. If a condition doesn't hold, this
    /// stores nothing, and raises `Conflict`.
    ///
    /// After `NotAcknowledged`, the transaction may be stored or not; with an id, it is safe to repeat. Any number
    /// of threads can commit at a time. The cluster keeps the connections, and a forked child opens its own.
    fn commit(&self, py: Python<'_>, transaction: &Transaction) -> PyResult<Committed> {
        let transaction = transaction.prepare_commit()?;
        call(py, || self.commit_and_wait(transaction))
    }

    /// For `commit_async`.
    #[pyo3(signature = (calls, transaction) -> "_AsyncCall[Committed]")]
    fn _start_commit(slf: Py<Self>, calls: &AsyncCalls, transaction: &Transaction) -> PyResult<AsyncCall> {
        let transaction = transaction.prepare_commit()?.clone();
        calls.start(Owner::of(slf.get()), move || slf.get().commit_and_wait(&transaction))
    }

    /// Asks the service that runs in the nodes, and returns its answer.
    ///
    /// The answer includes the event at `offset`. Without one, it includes all events that were acknowledged
    /// before this call. Any number of threads can ask at a time. The cluster keeps the connections for later
    /// queries, and a forked child opens its own.
    #[pyo3(signature = (service, request, offset=None))]
    fn query<'py>(
        &self,
        py: Python<'py>,
        service: &str,
        request: Data<'_>,
        offset: Option<u64>,
    ) -> PyResult<Bound<'py, PyBytes>> {
        let answer = call(py, || self.services.query(&self.cluster, service, &request.0, offset))?;
        Ok(PyBytes::new(py, &answer))
    }

    /// The offset of the last event, or `None` if there is none.
    fn last_offset(&self, py: Python<'_>) -> PyResult<Option<u64>> {
        call(py, || self.cluster.last_offset())
    }

    /// The offset of the first event that was written at this time or later, or that of the next event.
    ///
    /// If retention has deleted events of that time, this raises `NotFound`. With `strict`, it also searches kept topics.
    #[pyo3(signature = (time, *, strict=false))]
    fn offset_at(&self, py: Python<'_>, time: Time, strict: bool) -> PyResult<u64> {
        call(py, || match strict {
            true => self.cluster.offset_since_in(&["*"], time.0),
            false => self.cluster.offset_at(time.0),
        })
    }

    /// All consumers that the cluster knows, sorted by name.
    fn consumers(&self, py: Python<'_>) -> PyResult<Vec<ConsumerStatus>> {
        let found = call(py, || self.cluster.consumers())?;
        Ok(found.into_iter().map(ConsumerStatus::from).collect())
    }

    /// Lets a consumer continue somewhere else, and returns the offset. `to` is one of the starts of
    /// `subscribe`, or "next", which passes missing events. A program that uses the consumer gets an error, and
    /// must open it again.
    ///
    /// `topics` and `state` replace those of the consumer; "" is no state. With `force`, it goes back although
    /// its state has rows, which then count events twice.
    #[pyo3(signature = (name, to: "_Start | None"=None, *, topics=Vec::new(), state=None, force=false), text_signature = "($self, name, to=None, *, topics=(), state=None, force=False)")]
    fn reset_consumer(
        &self,
        py: Python<'_>,
        name: &str,
        to: Option<&Bound<'_, PyAny>>,
        topics: Vec<String>,
        state: Option<&str>,
        force: bool,
    ) -> PyResult<u64> {
        let to = match to {
            None => client::ResetTo::Same,
            Some(to) if to.extract::<&str>().is_ok_and(|to| to == "next") => client::ResetTo::Next,
            Some(to) => client::ResetTo::Start(to.extract::<Start>()?.0),
        };
        let topics = &Vec::from_iter(topics.iter().map(String::as_str));
        call(py, || {
            self.cluster.change_consumer(name, &client::Reset { to, topics, state, is_forced: force })
        })
    }

    /// Deletes a consumer, and returns what was known of it. If a program opens the name again, it is a new
    /// consumer. With `force`, its state can have rows, which stay.
    #[pyo3(signature = (name, *, force=false))]
    fn delete_consumer(&self, py: Python<'_>, name: &str, force: bool) -> PyResult<ConsumerStatus> {
        call(py, || self.cluster.delete_consumer_with(name, force)).map(ConsumerStatus::from)
    }

    /// Asks each server for its status, for at most two seconds. A server that doesn't answer has an error
    /// instead.
    #[pyo3(signature = () -> "dict[str, NodeStatus | Error]")]
    fn status<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyDict>> {
        let servers = PyDict::new(py);
        for (server, answer) in call(py, || self.cluster.status())? {
            let answer = match answer {
                Ok(status) => Py::new(py, NodeStatus::from(status))?.into_any(),
                Err(error) => to_exception(error).into_value(py).into_any(),
            };
            servers.set_item(server.to_string(), answer)?;
        }
        Ok(servers)
    }

    #[pyo3(signature = () -> "tuple[tuple[()], dict[str, object]]")]
    fn __getnewargs_ex__(&self) -> ((), Settings) {
        ((), self.settings.clone())
    }

    fn __repr__(&self) -> String {
        format!("Cluster('{}')", self.settings.servers)
    }
}
