//! Lets `pickle` and `copy` take the classes that only hold values.

use pyo3::PyTypeInfo;
use pyo3::prelude::*;

/// The result of `__reduce__`: a function that creates the object again, and its argument.
pub type Reduced<'py, Fields> = PyResult<(Bound<'py, PyAny>, (Fields,))>;

/// The class needs the method `_restore`. Programs store pickles, so it must always take the fields of earlier releases.
pub fn reduce<Class: PyTypeInfo, Fields>(py: Python<'_>, fields: Fields) -> Reduced<'_, Fields> {
    Ok((py.get_type::<Class>().getattr("_restore")?, (fields,)))
}
