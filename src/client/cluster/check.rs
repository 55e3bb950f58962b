//! The program's function that waiting calls run regularly. If it returns false, for example after Ctrl-C, the call is interrupted.

use std::fmt;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::Arc;
use std::time::Duration;

use crate::error::Error;

/// Waiting calls run the check at least this often.
pub(crate) const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The function of [`Cluster::with_check`](crate::Cluster::with_check).
#[derive(Clone)]
#[doc(hidden)]
pub struct Check(Arc<dyn Fn() -> bool + Send + Sync>);

// After a panic in the function, the next call runs it again. The client itself stays valid.
impl UnwindSafe for Check {}
impl RefUnwindSafe for Check {}

impl Check {
    pub(crate) fn new(check: impl Fn() -> bool + Send + Sync + 'static) -> Self {
        Self(Arc::new(check))
    }

    pub(crate) fn run(&self) -> Result<(), Error> {
        if (self.0)() { Ok(()) } else { Err(Error::Interrupted) }
    }
}

impl fmt::Debug for Check {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Check")
    }
}
