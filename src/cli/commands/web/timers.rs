//! `GET` and `DELETE /v1/timers`, and the parameters with a due time.

use serde_json::{Value, json};

use super::error::WebError;
use super::parameters::Parameters;
use super::tables::Tables;
use crate::cli::args::parse_delay;
use crate::cli::events::place::parse_due_time;
use crate::cli::events::rows::{escape, timers_json};
use crate::http::Request;
use crate::{DueTime, Timer};

/// The default number of timers in an answer, and the highest one.
const COUNTS: [usize; 2] = [1000, 100_000];

/// The time of one of two parameters: the first one has a duration, and the second one a time of day.
pub fn take_time(parameters: &mut Parameters, [after, at]: [&str; 2]) -> Result<Option<DueTime>, WebError> {
    let bad = |name: &str, advice: String| WebError::bad_input(format!("bad {name}: {advice}"));
    match (parameters.take(after), parameters.take(at)) {
        (None, None) => Ok(None),
        (Some(text), None) => {
            parse_delay(&text).map(|delay| Some(delay.into())).map_err(|advice| bad(after, advice))
        }
        (None, Some(text)) => {
            parse_due_time(&text).map(|time| Some(time.into())).map_err(|advice| bad(at, advice))
        }
        (Some(_), Some(_)) => {
            Err(WebError::bad_input(format!("{after} and {at} exclude each other; remove one")))
        }
    }
}

pub fn list(request: &Request, tables: &Tables) -> Result<Value, WebError> {
    let mut parameters = Parameters::of(request)?;
    let (filter, count) =
        (parameters.take("topic").unwrap_or_default(), parameters.take_number("count")?.unwrap_or(COUNTS[0]));
    parameters.finish()?;
    if count > COUNTS[1] {
        return Err(WebError::bad_input(format!("bad count '{count}': use at most {}", COUNTS[1])));
    }
    let _large = (count > COUNTS[0]).then(|| tables.open_large()).transpose()?;
    let timers: Vec<Timer> = tables.take_turn(false, || tables.cluster.timers().list(&filter, count + 1))?;
    Ok(timers_json(&timers, count))
}

pub fn cancel(request: &mut Request, tables: &Tables) -> Result<Value, WebError> {
    let name = request.take_bytes("name").map_err(WebError::bad_input)?;
    let mut parameters = Parameters::of(request)?;
    let wanted = parameters.take("topic").zip(name);
    parameters.finish()?;
    let (topic, name) =
        wanted.ok_or_else(|| WebError::bad_input("name the timer with the parameters topic and name"))?;
    if tables.take_turn(false, || tables.cluster.timers().cancel(&topic, &name))? {
        return Ok(json!({ "cancelled": true }));
    }
    let text = format!("the topic '{topic}' has no timer '{}'; it may have fired", escape(&name));
    Err(WebError::new("404 Not Found", "NotFound", text))
}
