//! The context of a distributed trace (W3C Trace Context), which an event carries in two attributes.
//!
//! An inherited trace must never make a valid event invalid. So an event that is near a limit gets none. Services store the result, so
//! these rules must never change.

use super::attributes::{AttributesView, attributes_bytes};
use crate::base::limits::{ATTRIBUTES_BYTES_MAX, ATTRIBUTES_COUNT_MAX};

pub const TRACEPARENT_ATTRIBUTE: &str = "traceparent";
pub const TRACESTATE_ATTRIBUTE: &str = "tracestate";
/// This much stays free for the attributes that timers, transactions, calls and dead letters add.
const FREE_COUNT: usize = 8;
const FREE_BYTES: usize = 4 << 10;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Trace {
    pub parent: Vec<u8>,
    pub state: Option<Vec<u8>>,
}

/// The trace id in a `traceparent`. Any other value is returned whole.
pub fn find_trace_id(value: &[u8]) -> &[u8] {
    let has_form = value.len() >= 55 && value[2] == b'-' && value[35] == b'-';
    if has_form { &value[3..35] } else { value }
}

/// The first attribute with this name in any case. The names come from headers of HTTP, and libraries spell those in several ways.
#[inline]
pub fn find_in_any_case<'a>(attributes: AttributesView<'a>, name: &str) -> Option<&'a [u8]> {
    attributes
        .iter_bytes()
        .find(|(found, _)| found.eq_ignore_ascii_case(name.as_bytes()))
        .map(|(_, value)| value)
}

impl Trace {
    #[inline]
    pub fn of(attributes: AttributesView<'_>) -> Option<Self> {
        let parent = find_in_any_case(attributes, TRACEPARENT_ATTRIBUTE)?.to_vec();
        Some(Self { parent, state: find_in_any_case(attributes, TRACESTATE_ATTRIBUTE).map(<[u8]>::to_vec) })
    }

    /// The trace that the outputs of a service inherit. Only names in lower case count.
    #[inline]
    pub fn for_service(attributes: AttributesView<'_>) -> Option<Self> {
        let parent = attributes.get(TRACEPARENT_ATTRIBUTE)?.to_vec();
        Some(Self { parent, state: attributes.get(TRACESTATE_ATTRIBUTE).map(<[u8]>::to_vec) })
    }

    /// The forms to try for many events that have one limit together: the whole trace, and then only its `traceparent`.
    pub fn list_forms(&self) -> impl Iterator<Item = Self> {
        let short = self.state.as_ref().map(|_| Self { parent: self.parent.clone(), state: None });
        std::iter::once(self.clone()).chain(short)
    }

    /// Adds what the event lacks, unless it belongs to another trace, or is near a limit.
    pub fn add_to<'a>(&'a self, attributes: &mut Vec<(&'a str, &'a [u8])>) {
        let find =
            |wanted: &str| attributes.iter().find(|(name, _)| *name == wanted).map(|(_, value)| *value);
        let own = find(TRACEPARENT_ATTRIBUTE);
        if own.is_some_and(|own| find_trace_id(own) != find_trace_id(&self.parent)) {
            return;
        }
        let parent = own.is_none().then_some(&*self.parent);
        let state = self.state.as_deref().filter(|_| find(TRACESTATE_ATTRIBUTE).is_none());
        let wanted = [(TRACEPARENT_ATTRIBUTE, parent), (TRACESTATE_ATTRIBUTE, state)];
        for attribute in wanted.into_iter().filter_map(|(name, value)| Some((name, value?))) {
            attributes.push(attribute);
            let fits = attributes.len() + FREE_COUNT <= ATTRIBUTES_COUNT_MAX
                && attributes_bytes(attributes).is_ok_and(|bytes| bytes + FREE_BYTES <= ATTRIBUTES_BYTES_MAX);
            if !fits {
                attributes.pop();
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Trace;

    fn list_added(own: &[(&'static str, &'static [u8])], state_bytes: usize) -> Vec<String> {
        let trace = Trace { parent: b"p".to_vec(), state: Some(vec![b's'; state_bytes]) };
        let mut attributes = own.to_vec();
        trace.add_to(&mut attributes);
        attributes[own.len()..].iter().map(|(name, _)| (*name).to_owned()).collect()
    }

    #[test]
    fn own_attributes_and_limits_come_first() {
        assert_eq!(list_added(&[("key", b"1")], 1), ["traceparent", "tracestate"]);
        assert_eq!(list_added(&[("traceparent", b"own")], 1), [""; 0]);
        assert_eq!(list_added(&[("traceparent", b"p")], 1), ["tracestate"]);
        assert_eq!(list_added(&[("tracestate", b"own")], 1), ["traceparent"]);
        assert_eq!(list_added(&[], 30_000), ["traceparent"]);
        assert_eq!(list_added(&[("a", &b""[..]); 55], 1), ["traceparent"]);
        assert_eq!(list_added(&[("a", &b""[..]); 56], 1), [""; 0]);
    }
}
