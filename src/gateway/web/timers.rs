//! `GET /v1/timers` lists the timers that have not fired, and `DELETE /v1/timers` cancels a timer.
//!
//! Timers are rows of tables, so these requests count against the limits of [`Tables`]. They are no puts, so they pass `false` to
//! `take_turn`. Only [`cancel`] changes the cluster.

use serde_json::{Value, json};
use tercet_core::base::text::shown;
use tercet_core::http::Request;
use tercet_ops::forms::rows::timers_json;

use super::conditions::Conditions;
use super::error::WebError;
use super::parameters::Parameters;
use super::tables::Tables;

/// The default number of timers in an answer. An answer with more counts as large.
const COUNT_DEFAULT: usize = 1000;
const COUNT_MAX: usize = 100_000;

pub fn list(request: &mut Request, tables: &Tables) -> Result<Value, WebError> {
    let prefix = request.take_bytes("prefix").map_err(WebError::bad_input)?;
    let mut parameters = Parameters::of(request)?;
    let filter = parameters.take("topic").unwrap_or_default();
    let count = parameters.take_number("count")?.unwrap_or(COUNT_DEFAULT);
    let skipped: usize = parameters.take_number("skip")?.unwrap_or(0);
    parameters.finish()?;
    let end = skipped.saturating_add(count);
    if end > COUNT_MAX {
        return Err(WebError::bad_input(format!(
            "bad count '{count}': use at most {COUNT_MAX}, together with skip"
        )));
    }
    let _large = (end > COUNT_DEFAULT).then(|| tables.open_large()).transpose()?;
    // One more timer shows whether the answer is complete.
    let timers = tables.take_turn(false, || match &prefix {
        Some(prefix) => tables.cluster.timers().find(&filter, prefix, end + 1),
        None => tables.cluster.timers().list(&filter, end + 1),
    })?;
    Ok(timers_json(timers.get(skipped..).unwrap_or_default(), count))
}

pub fn cancel(request: &mut Request, tables: &Tables) -> Result<Value, WebError> {
    let name = request.take_bytes("name").map_err(WebError::bad_input)?;
    let mut parameters = Parameters::of(request)?;
    let wanted = parameters.take("topic").zip(name);
    parameters.finish()?;
    let (topic, name) =
        wanted.ok_or_else(|| WebError::bad_input("name the timer with the parameters topic and name"))?;
    let conditions = Conditions::of(request)?;
    let is_wanted =
        |offset| conditions.passes_if_match(Some(offset)) && conditions.passes_if_none_match(Some(offset));
    if tables.take_turn(false, || tables.cluster.timers().cancel_if(&topic, &name, is_wanted))? {
        return Ok(json!({ "cancelled": true }));
    }
    let text = format!("the topic '{topic}' has no timer '{}'; it may have fired", shown(&name));
    Err(WebError::new("404 Not Found", "NotFound", text))
}
