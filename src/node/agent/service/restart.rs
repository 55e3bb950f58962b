//! When a service begins again: after the end of its process, after a skip, and when an operator asks.
//!
//! A process can end by chance, so it gets another start, with growing pauses. If it ends three times at the same place, that place is
//! the cause, and the service stops.

use std::sync::Arc;

use tercet_core::base::clock::{NS_PER_MS, NS_PER_S};
use tercet_core::base::ids::Offset;

use super::machine::{Interrupt, ProcessEnd};
use super::marker::ENDS_MAX;
use super::rings::{ServiceAssignment, ServiceEvent};
use super::{End, KeptOutputs, Machine, ServiceRunner, defect, defect_at_event, shorten};

const PAUSE_NS_MIN: u64 = 10 * NS_PER_MS;
const PAUSE_NS_MAX: u64 = 2 * NS_PER_S;
/// After this time without an end, the pause is the shortest again.
const STEADY_NS: u64 = 10 * NS_PER_S;
/// An idle process is checked this often.
const CHECK_EVERY_NS: u64 = 100 * NS_PER_MS;

/// What the process was doing.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Activity {
    /// It waited, or answered a query. Any client could otherwise stop the service on all nodes.
    Other,
    /// It loaded the snapshot before this event.
    Loading(Offset),
    Applying(Offset),
    Hashing,
    Saving,
}

#[derive(Default)]
pub(super) struct Restarts {
    /// Where the process has ended last, and how often in a row.
    ends: Option<(Activity, u64)>,
    pause_ns: u64,
    next_start_ns: u64,
    next_check_ns: u64,
    /// The batcher's last order that the runner has seen.
    order: u64,
}

impl Restarts {
    pub(super) const fn is_due(&self, now_ns: u64) -> bool {
        now_ns >= self.next_start_ns
    }

    /// Returns whether the process has ended too often at this place.
    fn note_end(&mut self, activity: Activity, now_ns: u64) -> bool {
        let is_steady = now_ns > self.next_start_ns + STEADY_NS;
        self.pause_ns =
            if is_steady { PAUSE_NS_MIN } else { (2 * self.pause_ns).clamp(PAUSE_NS_MIN, PAUSE_NS_MAX) };
        self.next_start_ns = now_ns + self.pause_ns;
        if matches!(activity, Activity::Other | Activity::Saving) {
            return false;
        }
        let before = self.ends.filter(|(last, _)| *last == activity).map_or(0, |(_, count)| count);
        self.ends = Some((activity, before + 1));
        before + 1 >= ENDS_MAX
    }
}

impl ServiceRunner {
    /// It becomes true when the node stops, or the batcher orders a restart.
    pub(super) fn make_interrupt(&self) -> Interrupt {
        let control = self.control.clone();
        let progress = Arc::clone(&self.rings.progress);
        let order = self.restarts.order;
        Arc::new(move || control.is_stopped() || progress.last_restart_order() != order)
    }

    /// Call this after each call of the program.
    pub(super) fn check_process(&mut self, machine: &mut Machine, activity: Activity) -> Result<(), End> {
        let asks_system = activity == Activity::Other && self.now_ns >= self.restarts.next_check_ns;
        if asks_system {
            self.restarts.next_check_ns = self.now_ns + CHECK_EVERY_NS;
        }
        let Some(end) = machine.find_end(asks_system) else {
            self.restarts.ends.take_if(|(last, _)| *last == activity && activity == Activity::Hashing);
            return Ok(());
        };
        let offset = match activity {
            Activity::Loading(offset) | Activity::Applying(offset) => offset,
            Activity::Other | Activity::Hashing | Activity::Saving => self.rings.progress.get().offset.next(),
        };
        let reason = match end {
            ProcessEnd::Interrupted => return Err(End::Restarted),
            ProcessEnd::Invalid(text) => format!("its process has sent bad output: {}", shorten(&text)),
            ProcessEnd::Exited(how) if self.restarts.note_end(activity, self.now_ns) => match activity {
                Activity::Loading(_) => {
                    format!("its process ended three times while it started or loaded the snapshot ({how})")
                }
                Activity::Hashing => format!("its process ended three times in `hash` ({how})"),
                _ => format!("its process ended there three times ({how})"),
            },
            ProcessEnd::Exited(how) => {
                if activity == Activity::Saving {
                    self.saver.note_end_of_process();
                }
                tracing::warn!(
                    "the service's process has ended at offset {offset} ({how}); starting it again"
                );
                return Err(End::Restarted);
            }
        };
        let explain = if matches!(activity, Activity::Applying(_)) { defect_at_event } else { defect };
        Err(explain(self.plan.kind, self.node, offset, &reason))
    }

    /// Returns 1 if the batcher has ordered a restart. Call this before the assignments are taken, which the batcher sends first.
    pub(super) fn take_restart_order(&mut self) -> usize {
        let order = self.rings.progress.last_restart_order();
        let is_new = std::mem::replace(&mut self.restarts.order, order) != order;
        if is_new {
            // If the majority has stopped since, its snapshot never comes. The new state is compared again.
            self.outvoted_at = None;
            self.restart();
        }
        is_new.into()
    }

    /// A service that may have applied a skipped event begins again, and so does one that has stopped at it.
    pub(super) fn follow_skips(&mut self, assignment: &ServiceAssignment) {
        let next_offset = self.rings.progress.get().offset.next();
        let mut must_restart = false;
        for offset in assignment.skips.of(assignment.id) {
            let is_concerned = self.running.is_some() || (self.is_stopped && *offset <= next_offset);
            // At the start of the node, older skips are new too. The crash that has stopped the service must not be repeated for them.
            let is_old = self.assignment.is_none() && *offset != next_offset;
            must_restart |= self.skips.insert(*offset) && is_concerned && !is_old;
        }
        if must_restart {
            self.restart();
        }
    }

    fn restart(&mut self) {
        // The outputs may be those of a skipped event. The batcher has dropped the ones that were sent, and says where to continue.
        self.kept = KeptOutputs::default();
        self.kept.set_leading(self.assignment.and_then(|assignment| assignment.leading));
        self.is_stopped = false;
        self.restarts = Restarts { order: self.restarts.order, ..Restarts::default() };
        self.marker.reset();
        self.saver.forget_ends();
        self.end(End::Restarted);
    }

    pub(super) fn note_restart(&mut self) {
        self.events.push(ServiceEvent::Restarted);
    }
}
