//! Applies one event: hides internal events from the program, and turns its error into a rejection or a dead letter.

use std::sync::Arc;

use tercet_core::base::ids::Sequence;
use tercet_core::entry::{ERASURES_TOPIC, REPLY_ATTRIBUTE, RETRIES_PREFIX, Retry};
use tercet_core::protocol::child::{Input, Rules};
use tercet_core::protocol::client::{ReplyKind, ReplyView};

use super::Service;
use crate::consumer::{ERROR_BYTES_MAX, Outputs};
use crate::subscriber::StoredEvent;

/// The events that a service publishes for one event.
#[derive(Default, Debug)]
#[doc(hidden)]
pub struct AppliedOutputs {
    pub count: u32,
    /// The encoded events.
    pub bytes: Vec<u8>,
}

#[derive(Debug)]
#[doc(hidden)]
pub struct Applier {
    name: Arc<str>,
    /// The reply to the last event, or the text of its error.
    reply: Vec<u8>,
    reply_kind: ReplyKind,
}

/// The event as a service sees it.
pub(super) fn to_stored<'a>(input: &Input<'a>) -> StoredEvent<'a> {
    StoredEvent::from_view(&input.event, input.producer, input.offset.0, input.index.0, input.written_unix_ns)
}

impl Applier {
    pub const fn new(name: Arc<str>) -> Self {
        Self { name, reply: Vec::new(), reply_kind: ReplyKind::Replied }
    }

    pub const fn name(&self) -> &Arc<str> {
        &self.name
    }

    /// The reply to the last event.
    pub fn reply(&self) -> ReplyView<'_> {
        ReplyView { kind: self.reply_kind, body: &self.reply }
    }

    /// The first output has the sequence `next_output`.
    #[inline]
    pub fn apply(
        &mut self,
        service: &mut impl Service,
        input: &Input<'_>,
        next_output: Sequence,
    ) -> AppliedOutputs {
        self.screen(input, next_output)
            .unwrap_or_else(|| self.apply_stored(service, to_stored(input), input.rules, next_output))
    }

    /// Like [`Applier::apply`], for an event that the program gets.
    #[inline]
    pub fn apply_stored(
        &mut self,
        service: &mut impl Service,
        event: StoredEvent<'_>,
        rules: Rules,
        next_output: Sequence,
    ) -> AppliedOutputs {
        let mut outputs = self.begin(&event, rules, next_output);
        let applied = service.apply(event, &mut outputs).map_err(|error| error.to_string());
        applied
            .and_then(|()| self.accept(outputs))
            .unwrap_or_else(|text| self.reject(&event, &text, rules, next_output))
    }

    /// The result of an event that the program doesn't get.
    pub(super) fn screen(&mut self, input: &Input<'_>, next_output: Sequence) -> Option<AppliedOutputs> {
        let event = &input.event;
        // An older retry was for an earlier service with this name. This one has got the original.
        let is_for_another = Retry::find(input.producer, event.attributes)
            .is_some_and(|retry| retry.consumer != &*self.name || input.is_replayed);
        let is_internal =
            event.is_timer_row() || event.topic.starts_with(RETRIES_PREFIX) || event.topic == ERASURES_TOPIC;
        if is_internal || is_for_another {
            self.reply = b"a service doesn't get the events of this topic".into();
            self.reply_kind = ReplyKind::Rejected;
            return Some(AppliedOutputs::default());
        }
        let text = "an operator has skipped this event";
        input.is_skipped.then(|| self.reject(&to_stored(input), text, input.rules, next_output))
    }

    pub(super) fn begin(&mut self, event: &StoredEvent<'_>, rules: Rules, next_output: Sequence) -> Outputs {
        let mut outputs = Outputs::of_service(&self.name, event, next_output, rules >= Rules::WithCalls);
        self.reply.clear();
        self.reply_kind = ReplyKind::Replied;
        outputs.swap_reply(&mut self.reply);
        outputs
    }

    /// The error is the first one of a call of [`Outputs`], which the program may have ignored.
    pub(super) fn accept(&mut self, mut outputs: Outputs) -> Result<AppliedOutputs, String> {
        outputs.check().map_err(|error| error.to_string())?;
        outputs.swap_reply(&mut self.reply);
        let (count, bytes) = outputs.into_encoded();
        Ok(AppliedOutputs { count, bytes })
    }

    pub(super) fn reject(
        &mut self,
        event: &StoredEvent<'_>,
        text: &str,
        rules: Rules,
        next_output: Sequence,
    ) -> AppliedOutputs {
        self.reply = text[..text.floor_char_boundary(ERROR_BYTES_MAX)].into();
        self.reply_kind = ReplyKind::Rejected;
        // The caller learns of the failure, and may send the call again. A retry of a dead letter would apply it twice.
        if rules >= Rules::WithFinalRejections && event.attributes.get(REPLY_ATTRIBUTE).is_some() {
            return AppliedOutputs::default();
        }
        let mut outputs = Outputs::of_service(&self.name, event, next_output, rules >= Rules::WithCalls);
        let sent = outputs.send_dead_letter(&self.name, event, text);
        sent.expect("an event fits into a dead letter without its attributes");
        let (count, bytes) = outputs.into_encoded();
        AppliedOutputs { count, bytes }
    }
}
