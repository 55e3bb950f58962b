//! Shows on a terminal how far a search has come. The line goes before each event, because stdout can be the same terminal.

use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressFinish, ProgressStyle};

/// A search that finds something within this time shows no line.
const SILENT_TIME: Duration = Duration::from_millis(300);

pub struct SearchProgress {
    /// When the search began, or has last found an event. `None`: this is no search.
    since: Option<Instant>,
    bar: Option<ProgressBar>,
}

impl SearchProgress {
    pub fn new(is_search: bool) -> Self {
        Self { since: is_search.then(Instant::now), bar: None }
    }

    pub fn show(&mut self, position: u64, last_offset: Option<u64>) {
        let Some(last_offset) = last_offset.filter(|last_offset| position <= *last_offset) else {
            return self.clear();
        };
        if self.since.is_some_and(|since| since.elapsed() > SILENT_TIME) {
            let style = || ProgressStyle::with_template("searching at offset {human_pos} of {human_len}");
            let bar = self.bar.get_or_insert_with(|| {
                ProgressBar::with_draw_target(None, ProgressDrawTarget::stderr())
                    .with_style(style().expect("the template is valid"))
                    .with_finish(ProgressFinish::AndClear)
            });
            bar.update(|state| {
                state.set_len(last_offset);
                state.set_pos(position);
            });
        }
    }

    #[inline]
    pub fn clear(&mut self) {
        if let Some(since) = &mut self.since {
            *since = Instant::now();
            self.bar = None;
        }
    }
}
