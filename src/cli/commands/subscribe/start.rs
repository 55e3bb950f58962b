//! Lets `subscribe --from TIME` wait if that time is in the future.
//!
//! Events carry the leader's time, and this machine's clock can differ. So the command asks the leader how long to wait, and retries
//! after the wait.

use std::time::{Duration, Instant, SystemTime};

use tercet_client::{Cluster, WindowEnd};
use tercet_core::base::units::age_text;

use super::SubscribeOptions;
use crate::terminal::exit::Failure;
use crate::terminal::interrupt::Interrupt;
use crate::terminal::output::{print_stderr, wait_until_stdout_closes};

/// A longer wait is explained.
const SILENT_WAIT: Duration = Duration::from_secs(3);
/// A signal is noticed within this time.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Waits until the leader's clock has reached the time. False: there is nothing to print.
pub fn wait_for_start(
    time: SystemTime,
    options: &SubscribeOptions,
    cluster: &Cluster,
    interrupt: &Interrupt,
) -> Result<bool, Failure> {
    // A known consumer ignores --from.
    let is_known_consumer =
        || options.consumer.as_ref().is_some_and(|name| cluster.consumer_status(name).is_ok());
    let mut is_explained = false;
    loop {
        interrupt.check()?;
        let WindowEnd::In(wait) = cluster.window_end(time)? else { return Ok(true) };
        if is_known_consumer() {
            return Ok(true);
        }
        if options.until_end {
            print_stderr("tercet: the time in --from is in the future, so there is no event to print");
            return Ok(false);
        }
        if wait > SILENT_WAIT && !is_explained {
            is_explained = true;
            let left = age_text(wait);
            print_stderr(format_args!(
                "tercet: waiting {left} for the time in --from; for all new events, use --from latest"
            ));
        }

        let due = Instant::now() + wait;
        while let Some(left) = due.checked_duration_since(Instant::now()).filter(|left| !left.is_zero()) {
            interrupt.check()?;
            if wait_until_stdout_closes(Some(left.min(CHECK_INTERVAL))) {
                return Ok(false);
            }
        }
    }
}
