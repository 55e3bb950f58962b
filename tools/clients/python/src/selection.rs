//! The arguments that say which events a reader gets.

use std::time::SystemTime;

use client::{LogEnd, ReadFrom, StartAt};
use pyo3::exceptions::PyTypeError;
use pyo3::prelude::*;
use pyo3::type_hint_identifier;
use pyo3::types::{PyDateTime, PyString, PyTzInfoAccess};

use crate::ending::convert;
use crate::error::{bad_input, to_exception};
use crate::hint::{Hint, alias};

fn wrong_type<T>(expected: &str, found: &Bound<'_, PyAny>) -> PyResult<T> {
    Err(PyTypeError::new_err(format!("{expected}, not {}", found.get_type().name()?)))
}

/// One filter, or several.
pub struct Filters(Vec<String>);

impl Filters {
    pub fn all() -> Self {
        Self(vec![String::new()])
    }

    pub fn list(&self) -> Vec<&str> {
        self.0.iter().map(String::as_str).collect()
    }
}

impl FromPyObject<'_, '_> for Filters {
    type Error = PyErr;
    const INPUT_TYPE: Hint = alias("_Filter");

    fn extract(filter: Borrowed<'_, '_, PyAny>) -> PyResult<Self> {
        if filter.is_instance_of::<PyString>() {
            return Ok(Self(vec![filter.extract()?]));
        }
        convert(|| {
            let list = filter.try_iter().and_then(|parts| parts.map(|part| part?.extract()).collect());
            list.map(Self).or_else(|_| wrong_type("filter must be str or a list of str", &filter))
        })
    }
}

/// A `datetime` with a time zone.
#[derive(Clone, Copy)]
pub struct Time(pub SystemTime);

impl FromPyObject<'_, '_> for Time {
    type Error = PyErr;
    const INPUT_TYPE: Hint = type_hint_identifier!("datetime", "datetime");

    fn extract(time: Borrowed<'_, '_, PyAny>) -> PyResult<Self> {
        let time = time.cast::<PyDateTime>()?;
        convert(|| {
            if time.get_tzinfo().is_none() || time.call_method0("utcoffset")?.is_none() {
                let text = format!(
                    "the time {} has no time zone; use `datetime.now(timezone.utc)`, for example",
                    *time
                );
                return Err(bad_input(text));
            }
            // An earlier one is before all events.
            let is_before_1970 = time.call_method0("timestamp")?.lt(0)?;
            Ok(Self(if is_before_1970 { SystemTime::UNIX_EPOCH } else { time.extract()? }))
        })
    }
}

/// Where a subscriber ends.
#[derive(Clone, Copy)]
pub enum Until {
    Offset(u64),
    Time(Time),
}

impl Until {
    /// The end of a read with the arguments `until` and `until_end`.
    pub fn join(until: Option<Self>, until_end: bool) -> client::Until {
        let log_end = if until_end { LogEnd::OfLeader } else { LogEnd::Follow };
        let mut joined = client::Until { log_end, ..client::Until::default() };
        match until {
            Some(Self::Offset(offset)) => joined.offset = Some(offset),
            Some(Self::Time(Time(time))) => joined.time = Some(time),
            None => {}
        }
        joined
    }

    /// `expected` is the text for other types.
    fn parse(place: Borrowed<'_, '_, PyAny>, expected: &str) -> PyResult<Self> {
        // Also the numbers of numpy.
        if place.hasattr("__index__")? {
            let error = |_| bad_input(format!("bad offset {}: offsets begin at 1", *place));
            return place.extract().map(Self::Offset).map_err(error);
        }
        match place.is_instance_of::<PyDateTime>() {
            true => place.extract().map(Self::Time),
            false => wrong_type(expected, &place),
        }
    }
}

impl FromPyObject<'_, '_> for Until {
    type Error = PyErr;
    const INPUT_TYPE: Hint = alias("_Until");

    fn extract(until: Borrowed<'_, '_, PyAny>) -> PyResult<Self> {
        Self::parse(until, "until must be int or datetime")
    }
}

/// Where a reader starts.
#[derive(Clone, Copy)]
pub struct Start(pub ReadFrom);

impl Start {
    pub const EARLIEST: Self = Self(ReadFrom::At(StartAt::Earliest));
}

impl FromPyObject<'_, '_> for Start {
    type Error = PyErr;
    const INPUT_TYPE: Hint = alias("_Start");

    fn extract(start: Borrowed<'_, '_, PyAny>) -> PyResult<Self> {
        if let Ok(text) = start.extract::<&str>() {
            return text.parse().map(ReadFrom::At).map(Self).map_err(to_exception);
        }
        Ok(match Until::parse(start, "start must be str, int or datetime")? {
            Until::Offset(offset) => Self(ReadFrom::At(StartAt::Offset(offset))),
            Until::Time(Time(time)) => Self(ReadFrom::Time(time)),
        })
    }
}
