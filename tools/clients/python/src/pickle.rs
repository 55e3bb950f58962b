//! Lets `pickle` and `copy` take the classes that only hold values.

use pyo3::PyTypeInfo;
use pyo3::prelude::*;
use pyo3::types::PyTuple;

/// The result of `__reduce__`: a function that creates the object again, and its argument.
pub type Reduced<'py, Fields> = PyResult<(Bound<'py, PyAny>, (Fields,))>;

/// The class needs the method `_restore`. Programs store pickles, so it must always take the fields of earlier releases.
pub fn reduce<Class: PyTypeInfo, Fields>(py: Python<'_>, fields: Fields) -> Reduced<'_, Fields> {
    Ok((py.get_type::<Class>().getattr("_restore")?, (fields,)))
}

/// The first `count` fields, which each release has, and the later ones.
pub fn split_fields<'py, First, Later>(fields: &Bound<'py, PyTuple>, count: usize) -> PyResult<(First, Later)>
where
    First: for<'a> FromPyObject<'a, 'py, Error = PyErr>,
    Later: for<'a> FromPyObject<'a, 'py, Error = PyErr> + Default,
{
    let later = fields.get_slice(count, fields.len());
    Ok((
        fields.get_slice(0, count).extract()?,
        if later.is_empty() { Later::default() } else { later.extract()? },
    ))
}
