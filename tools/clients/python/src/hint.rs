//! Type hints for the stub, which PyO3 and `stub/backend.py` generate.
//!
//! An argument or a result of the type `PyAny` needs an annotation in its `signature`. PyO3 imports nothing for an annotation, so
//! `stub/additions.pyi` imports its names.

pub use pyo3::inspect::PyStaticExpr as Hint;

/// A type alias of `stub/additions.pyi`.
pub const fn alias(name: &'static str) -> Hint {
    Hint::Name { id: name }
}
