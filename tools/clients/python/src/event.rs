//! Events, in both directions.

use std::borrow::Cow;
use std::collections::HashMap;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use pyo3::exceptions::PyTypeError;
use pyo3::prelude::*;
use pyo3::types::{PyByteArray, PyBytes, PyMapping, PyMemoryView, PyString, PyTuple, PyType};

use crate::hint::{Hint, alias};
use crate::pickle::{Reduced, reduce};
use crate::watcher::Change;

/// This many different topics and producers share their text.
const TEXTS_MAX: usize = 1000;

/// A committed event. It is a copy, so keep it as long as you like.
#[pyclass(frozen, module = "tercet")]
pub struct Event {
    /// Its number in the log, from 1. The same on every node.
    #[pyo3(get)]
    offset: u64,
    /// Its topic.
    #[pyo3(get)]
    topic: Py<PyString>,
    /// Its content.
    #[pyo3(get)]
    body: Py<PyBytes>,
    /// The name of its publisher.
    #[pyo3(get)]
    producer: Py<PyString>,
    /// Its number within its producer, from 1.
    #[pyo3(get)]
    sequence: u64,
    /// The publisher's priority. Tercet doesn't use it.
    #[pyo3(get)]
    priority: u8,
    /// The publisher's clock, in nanoseconds since 1970.
    #[pyo3(get)]
    timestamp_ns: u64,
    /// The leader's clock when it wrote the event, in nanoseconds since 1970.
    #[pyo3(get)]
    written_ns: u64,
    /// `None`: there are none.
    attributes: Option<Py<PyTuple>>,
}

type EventFields = (u64, Py<PyString>, Py<PyBytes>, Py<PyString>, u64, u8, u64, u64, Option<Py<PyTuple>>);

#[pymethods]
impl Event {
    fn __reduce__<'py>(&self, py: Python<'py>) -> Reduced<'py, EventFields> {
        reduce::<Self, _>(
            py,
            (
                self.offset,
                self.topic.clone_ref(py),
                self.body.clone_ref(py),
                self.producer.clone_ref(py),
                self.sequence,
                self.priority,
                self.timestamp_ns,
                self.written_ns,
                self.attributes.as_ref().map(|it| it.clone_ref(py)),
            ),
        )
    }

    #[classmethod]
    fn _restore(_class: &Bound<'_, PyType>, fields: EventFields) -> Self {
        let (offset, topic, body, producer, sequence, priority, timestamp_ns, written_ns, attributes) =
            fields;
        Self { offset, topic, body, producer, sequence, priority, timestamp_ns, written_ns, attributes }
    }

    /// The publisher's clock, to the microsecond. `timestamp_ns` has nanoseconds since 1970.
    #[getter]
    fn timestamp(&self) -> SystemTime {
        UNIX_EPOCH + Duration::from_nanos(self.timestamp_ns)
    }

    /// Names and values, in the publisher's order. Names can repeat.
    #[getter]
    fn attributes<'py>(&self, py: Python<'py>) -> Bound<'py, PyTuple> {
        self.attributes.as_ref().map_or_else(|| PyTuple::empty(py), |attributes| attributes.bind(py).clone())
    }

    /// The value of its first attribute "key". Empty: it has none.
    #[getter]
    fn key<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyBytes>> {
        for pair in self.attributes(py) {
            let (name, value): (Bound<'_, PyString>, _) = pair.extract()?;
            if name == "key" {
                return Ok(value);
            }
        }
        Ok(PyBytes::new(py, &[]))
    }

    /// The put or the delete that it is, in the table that has its topic as its name. `None`: it is no row.
    #[getter]
    fn change(&self, py: Python<'_>) -> PyResult<Option<Change>> {
        let pairs: Vec<(String, Vec<u8>)> = self.attributes(py).extract()?;
        let attributes = pairs.iter().map(|(name, value)| (&name[..], &value[..]));
        let topic = self.topic.to_str(py)?;
        let producer = self.producer.to_str(py)?;
        let change =
            client::Change::from_parts((topic, producer, self.offset), attributes, self.body.as_bytes(py));
        let is_expiry =
            client::Change::is_expiry(producer, matches!(change, Some(client::Change::Delete { .. })));
        Ok(change.map(|change| Change::new(change, is_expiry)))
    }

    /// Whether it only sets or ends a timer. Only a filter for `tercet.later.` selects such an event.
    #[getter]
    fn is_timer_row(&self, py: Python<'_>) -> PyResult<bool> {
        Ok(client::Change::is_table_of_timers(self.topic.to_str(py)?) && self.change(py)?.is_some())
    }

    fn __repr__(&self, py: Python<'_>) -> PyResult<String> {
        let topic = self.topic.bind(py).repr()?;
        let body = self.body.bind(py).repr()?;
        Ok(format!("Event(offset={}, topic={topic}, body={body})", self.offset))
    }
}

/// The texts of earlier events.
#[derive(Default)]
pub struct Texts(HashMap<Box<str>, Py<PyString>>);

impl Texts {
    fn get(&mut self, py: Python<'_>, text: &str) -> Py<PyString> {
        if let Some(known) = self.0.get(text) {
            return known.clone_ref(py);
        }
        if self.0.len() >= TEXTS_MAX {
            self.0.clear();
        }
        let new = PyString::new(py, text).unbind();
        self.0.insert(text.into(), new.clone_ref(py));
        new
    }

    /// Copies an event.
    pub fn copy(&mut self, py: Python<'_>, event: &client::StoredEvent<'_>) -> PyResult<Event> {
        let mut attributes = event.attributes().peekable();
        let attributes = if attributes.peek().is_some() {
            let pairs: Vec<_> = attributes.map(|(name, value)| (name, PyBytes::new(py, value))).collect();
            Some(PyTuple::new(py, pairs)?.unbind())
        } else {
            None
        };
        Ok(Event {
            offset: event.offset,
            topic: self.get(py, event.topic),
            body: PyBytes::new(py, event.body).unbind(),
            producer: self.get(py, event.producer),
            sequence: event.sequence,
            priority: event.priority,
            timestamp_ns: event.timestamp_unix_ns,
            written_ns: event.written_unix_ns,
            attributes,
        })
    }
}

/// The cluster has written an event durably.
#[pyclass(frozen, eq, hash, module = "tercet")]
#[derive(PartialEq, Eq, Hash)]
pub struct Ack {
    /// The event's number within its publisher, from 1.
    #[pyo3(get)]
    sequence: u64,
    /// Its offset in the log; for a duplicate, that of the first event. `None`: it was written long ago.
    #[pyo3(get)]
    offset: Option<u64>,
    /// An earlier event has this sequence or this id (the attribute `tercet.id`), so this one wasn't written.
    #[pyo3(get)]
    is_duplicate: bool,
}

type AckFields = (u64, Option<u64>, bool);

#[pymethods]
impl Ack {
    fn __reduce__<'py>(&self, py: Python<'py>) -> Reduced<'py, AckFields> {
        reduce::<Self, _>(py, (self.sequence, self.offset, self.is_duplicate))
    }

    #[classmethod]
    fn _restore(_class: &Bound<'_, PyType>, fields: AckFields) -> Self {
        let (sequence, offset, is_duplicate) = fields;
        Self { sequence, offset, is_duplicate }
    }

    fn __repr__(&self) -> String {
        let offset = self.offset.map_or_else(|| "None".to_owned(), |offset| offset.to_string());
        let is_duplicate = if self.is_duplicate { "True" } else { "False" };
        format!("Ack(sequence={}, offset={offset}, is_duplicate={is_duplicate})", self.sequence)
    }
}

impl From<client::Ack> for Ack {
    fn from(ack: client::Ack) -> Self {
        Self { sequence: ack.sequence, offset: ack.offset, is_duplicate: ack.is_duplicate }
    }
}

/// A body or the value of an attribute: bytes, or a text as UTF-8.
pub struct Data<'a>(pub Cow<'a, [u8]>);

impl<'a> FromPyObject<'a, '_> for Data<'a> {
    type Error = PyErr;
    const INPUT_TYPE: Hint = alias("_Data");

    fn extract(data: Borrowed<'a, '_, PyAny>) -> PyResult<Self> {
        if data.is_instance_of::<PyBytes>() {
            return Ok(Self(Cow::Borrowed(data.extract()?)));
        }
        if data.is_instance_of::<PyString>() {
            return Ok(Self(Cow::Borrowed(data.extract::<&str>()?.as_bytes())));
        }
        // Others can change them meanwhile.
        if data.is_instance_of::<PyByteArray>() || data.is_instance_of::<PyMemoryView>() {
            let bytes = data.py().get_type::<PyBytes>().call1((data,))?;
            return Ok(Self(Cow::Owned(bytes.cast::<PyBytes>()?.as_bytes().to_owned())));
        }
        Err(PyTypeError::new_err(format!("expected bytes or str, not {}", data.get_type().name()?)))
    }
}

/// A mapping, or pairs. [`Options::with_event`] reads them.
#[derive(Clone, Copy)]
pub struct Attributes<'a, 'py>(Borrowed<'a, 'py, PyAny>);

impl<'a, 'py> FromPyObject<'a, 'py> for Attributes<'a, 'py> {
    type Error = PyErr;
    const INPUT_TYPE: Hint = alias("_Attributes");

    fn extract(attributes: Borrowed<'a, 'py, PyAny>) -> PyResult<Self> {
        Ok(Self(attributes))
    }
}

/// The optional parts of a new event.
pub struct Options<'a, 'py> {
    pub key: Option<Data<'a>>,
    pub id: Option<Data<'a>>,
    pub attributes: Option<Attributes<'a, 'py>>,
    pub priority: u8,
    pub timestamp_ns: Option<u64>,
}

impl Options<'_, '_> {
    /// Passes the event to `send`.
    pub fn with_event<T>(
        &self,
        topic: &str,
        body: &Data<'_>,
        send: impl FnOnce(client::Event<'_>) -> PyResult<T>,
    ) -> PyResult<T> {
        let mut event = client::Event::new(topic, &body.0).with_priority(self.priority);
        event.key = self.key.as_ref().map(|key| &*key.0);
        event.id = self.id.as_ref().map(|id| &*id.0);
        event.timestamp_unix_ns = self.timestamp_ns;
        let Some(Attributes(attributes)) = self.attributes else { return send(event) };
        // They keep the texts and bytes.
        let pairs: Vec<(Bound<'_, PyString>, Bound<'_, PyAny>)> = crate::ending::convert(|| {
            let pairs = match attributes.cast::<PyMapping>() {
                Ok(mapping) => mapping.items()?.try_iter()?,
                Err(_) => attributes.try_iter()?,
            };
            pairs.map(|pair| pair?.extract()).collect()
        })?;
        let data = pairs.iter().map(|(name, value)| Ok((name.to_str()?, value.extract::<Data<'_>>()?)));
        let data: Vec<_> = data.collect::<PyResult<_>>()?;
        let attributes: Vec<_> = data.iter().map(|(name, value)| (*name, &*value.0)).collect();
        send(event.with_attributes(&attributes))
    }
}
