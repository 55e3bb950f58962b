//! The parameters of a request.
//!
//! A misspelt parameter must not be ignored. So a handler removes its known parameters, and [`Parameters::finish`] refuses the rest.

use std::str::FromStr;

use tercet_client::DueTime;
use tercet_core::base::text::shown;
use tercet_core::http::Request;
use tercet_ops::forms::place::parse_due_time;
use tercet_ops::forms::values::parse_delay;

use super::error::WebError;

/// The parameters of the query that were not read yet.
pub struct Parameters {
    /// Names and values. A name can repeat.
    unread: Vec<(String, String)>,
}

impl Parameters {
    pub fn of(request: &Request) -> Result<Self, WebError> {
        request.parameters().map(|unread| Self { unread }).map_err(WebError::bad_input)
    }

    pub fn take(&mut self, name: &str) -> Option<String> {
        let at = self.unread.iter().position(|(other, _)| other == name)?;
        let (_, value) = self.unread.remove(at);
        Some(value)
    }

    pub fn take_number<N: FromStr>(&mut self, name: &str) -> Result<Option<N>, WebError> {
        let bad = |text: String| WebError::bad_input(format!("bad {name} '{}': use a number", shown(text)));
        self.take(name).map(|text| text.parse().map_err(|_| bad(text))).transpose()
    }

    pub fn take_flag(&mut self, name: &str) -> Result<bool, WebError> {
        self.take_flag_or(name, false)
    }

    pub fn take_flag_or(&mut self, name: &str, default: bool) -> Result<bool, WebError> {
        match self.take(name).as_deref() {
            None => Ok(default),
            Some("false") => Ok(false),
            Some("true") => Ok(true),
            Some(text) => {
                let text = shown(text);
                Err(WebError::bad_input(format!("bad {name} '{text}': use true or false")))
            }
        }
    }

    /// Fails if a parameter is left. Such a parameter is misspelt, or given twice.
    pub fn finish(self) -> Result<(), WebError> {
        match self.unread.first() {
            None => Ok(()),
            Some((name, _)) => {
                let name = shown(name);
                Err(WebError::bad_input(format!("parameter '{name}' is unknown here, or given twice")))
            }
        }
    }
}

/// The time of one of two parameters: `after` names the parameter with a duration, and `at` the parameter with a time of day.
pub fn take_time(parameters: &mut Parameters, after: &str, at: &str) -> Result<Option<DueTime>, WebError> {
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
