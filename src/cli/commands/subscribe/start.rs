//! `subscribe --from` with a time.

use std::time::{Duration, Instant, SystemTime};

use super::SubscribeOptions;
use crate::base::units::age_text;
use crate::cli::terminal::exit::Failure;
use crate::cli::terminal::interrupt::Interrupt;
use crate::cli::terminal::output::{print_stderr, wait_until_stdout_closes};
use crate::client::WindowEnd;
use crate::{Cluster, StartAt};

/// A longer wait is explained.
const SILENT_WAIT: Duration = Duration::from_secs(3);
/// A signal is noticed within this time.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Where the events begin that are written at `time` or later. Waits until the leader's clock has reached the time. `None`: there
/// is nothing to print.
pub fn wait_for_start(
    time: SystemTime,
    options: &SubscribeOptions,
    cluster: &Cluster,
    interrupt: &Interrupt,
) -> Result<Option<StartAt>, Failure> {
    // It ignores --from.
    let is_known_consumer =
        || options.consumer.as_ref().is_some_and(|name| cluster.consumer_status(name).is_ok());
    let mut is_explained = false;
    loop {
        interrupt.check()?;
        let wait = match cluster.window_end(time)? {
            WindowEnd::At(offset) => {
                let offset = match cluster.reach_back(time, offset, (&options.topic.join(" "), "")) {
                    Err(_) if is_known_consumer() => offset,
                    found if options.strict => found?,
                    found => Cluster::start_anyway(found)?,
                };
                return Ok(Some(StartAt::Offset(offset)));
            }
            WindowEnd::In(wait) => wait,
        };
        if is_known_consumer() {
            return Ok(Some(StartAt::Latest));
        }
        if options.until_end {
            print_stderr("tercet: the time in --from is in the future, so there is no event to print");
            return Ok(None);
        }
        if wait > SILENT_WAIT && !std::mem::replace(&mut is_explained, true) {
            let left = age_text(wait);
            print_stderr(format_args!(
                "tercet: waiting {left} for the time in --from; for all new events, use --from latest"
            ));
        }
        let due = Instant::now() + wait;
        while let Some(left) = due.checked_duration_since(Instant::now()).filter(|left| !left.is_zero()) {
            interrupt.check()?;
            if wait_until_stdout_closes(Some(left.min(CHECK_INTERVAL))) {
                return Ok(None);
            }
        }
    }
}
