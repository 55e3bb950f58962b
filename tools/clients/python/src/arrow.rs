//! Events as columns, in the memory layout of Apache Arrow.

use std::ffi::c_int;

use client::StoredEvent;
use pyo3::ffi;
use pyo3::prelude::*;

/// A batch ends with the event that reaches this size.
const BODIES_BYTES: usize = 8 << 20;
const EVENTS_MAX: usize = 1 << 16;
/// The largest body.
const BODY_BYTES_MAX: usize = 1 << 20;

/// Memory that pyarrow uses without copying it.
#[pyclass(frozen)]
pub struct Buffer(Vec<u8>);

#[pymethods]
impl Buffer {
    /// # Safety
    /// Python passes a place for the view.
    unsafe fn __getbuffer__(slf: &Bound<'_, Self>, view: *mut ffi::Py_buffer, flags: c_int) -> PyResult<()> {
        let bytes = &slf.get().0;
        let data = bytes.as_ptr().cast_mut().cast();
        let length = bytes.len().cast_signed();
        // SAFETY: the view is read-only, and keeps `slf`, whose bytes never change or move.
        let filled = unsafe { ffi::PyBuffer_FillInfo(view, slf.as_ptr(), data, length, 1, flags) };
        if filled == 0 { Ok(()) } else { Err(PyErr::fetch(slf.py())) }
    }
}

/// Values of different lengths: where each one ends, and their bytes.
struct Values {
    ends: Vec<u8>,
    data: Vec<u8>,
}

impl Values {
    fn new() -> Self {
        // The first value begins at 0.
        Self { ends: 0_i32.to_ne_bytes().to_vec(), data: Vec::new() }
    }

    fn push(&mut self, value: &[u8]) {
        self.data.extend_from_slice(value);
        push_end(&mut self.ends, self.data.len());
    }
}

fn push_end(ends: &mut Vec<u8>, end: usize) {
    // The limits of a batch keep it small.
    ends.extend_from_slice(&(end as i32).to_ne_bytes());
}

/// The number of events and of attributes, and the memory of all columns.
pub type Batch = (usize, usize, Vec<Buffer>);

/// A batch of events. `_arrow.py` has the same columns.
pub struct Columns {
    count: usize,
    /// Offset, sequence, priority, timestamp, and when the event was written.
    numbers: [Vec<u8>; 5],
    /// Topic, producer and body.
    values: [Values; 3],
    attributes_ends: Vec<u8>,
    attributes_count: usize,
    /// Names and values.
    attributes: [Values; 2],
}

impl Columns {
    pub fn new() -> Self {
        let mut columns = Self {
            count: 0,
            numbers: Default::default(),
            values: [(); 3].map(|()| Values::new()),
            attributes_ends: 0_i32.to_ne_bytes().to_vec(),
            attributes_count: 0,
            attributes: [(); 2].map(|()| Values::new()),
        };
        // So that bodies are copied only once. The system provides the memory when it is used.
        columns.values[2].data.reserve_exact(BODIES_BYTES + BODY_BYTES_MAX);
        columns
    }

    pub fn is_full(&self) -> bool {
        self.count == EVENTS_MAX
            || self.values[2].data.len() >= BODIES_BYTES
            || self.attributes[1].data.len() >= BODIES_BYTES
    }

    pub fn push(&mut self, event: &StoredEvent<'_>) {
        self.count += 1;
        let [offset, sequence, priority, timestamp, written] = &mut self.numbers;
        offset.extend_from_slice(&event.offset.to_ne_bytes());
        sequence.extend_from_slice(&event.sequence.to_ne_bytes());
        priority.push(event.priority);
        timestamp.extend_from_slice(&event.timestamp_unix_ns.to_ne_bytes());
        written.extend_from_slice(&event.written_unix_ns.to_ne_bytes());
        let values = [event.topic.as_bytes(), event.producer.as_bytes(), event.body];
        self.values.iter_mut().zip(values).for_each(|(column, value)| column.push(value));
        for (name, value) in event.attributes() {
            self.attributes_count += 1;
            self.attributes[0].push(name.as_bytes());
            self.attributes[1].push(value);
        }
        push_end(&mut self.attributes_ends, self.attributes_count);
    }

    pub fn into_batch(self) -> Batch {
        let values = self.values.into_iter().flat_map(|values| [values.ends, values.data]);
        let attributes = self.attributes.into_iter().flat_map(|values| [values.ends, values.data]);
        let all = self.numbers.into_iter().chain(values).chain([self.attributes_ends]).chain(attributes);
        (self.count, self.attributes_count, all.map(Buffer).collect())
    }
}
