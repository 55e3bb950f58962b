//! One result of `tercet doctor`. All checks return this type, so that the command can print them as one table or as JSON.

use serde_json::{Value, json};

/// A fact about the machine.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Check {
    pub name: &'static str,
    pub value: String,
    /// What to change. `None`: nothing.
    pub advice: Option<String>,
}

impl Check {
    pub fn good(name: &'static str, value: impl Into<String>) -> Self {
        Self { name, value: value.into(), advice: None }
    }

    pub fn new(name: &'static str, value: impl Into<String>, advice: Option<&str>) -> Self {
        Self { name, value: value.into(), advice: advice.map(str::to_owned) }
    }

    pub fn to_json(&self) -> Value {
        json!({ "name": self.name, "value": self.value, "advice": self.advice })
    }
}
