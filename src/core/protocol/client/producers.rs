//! One producer in the reply to `ListProducers` or `DeleteProducer`, and its encoding.

use std::borrow::Cow;

use crate::base::bytes::ByteWriter;
use crate::base::ids::{ProducerId, Sequence};
use crate::base::limits::PRODUCER_NAME_BYTES_MAX;

use super::super::frame::{Field, Fields, ProtocolError, put_bool, put_text};

/// Most producers in one reply.
pub const PRODUCERS_PAGE_MAX: usize = 256;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ProducerRow<'a> {
    pub name: Cow<'a, str>,
    pub producer_id: ProducerId,
    pub next_sequence: Sequence,
    /// Time since its last event or opening, in log time.
    pub idle_ns: u64,
    /// Whether it hasn't expired. Only active producers count towards `producers.max`.
    pub is_active: bool,
    /// Whether it was opened as anonymous. Its publisher deletes it when it closes.
    pub is_anonymous: bool,
}

impl<'a> Field<'a> for ProducerRow<'a> {
    fn put(&self, out: &mut impl ByteWriter) {
        put_text(out, &self.name, PRODUCER_NAME_BYTES_MAX);
        out.put_u64(self.producer_id.0);
        out.put_u64(self.next_sequence.0);
        out.put_u64(self.idle_ns);
        put_bool(out, self.is_active);
        put_bool(out, self.is_anonymous);
    }

    fn read(f: &mut Fields<'a>, _: &'static str) -> Result<Self, ProtocolError> {
        Ok(Self {
            name: Cow::Borrowed(f.text("name", PRODUCER_NAME_BYTES_MAX)?),
            producer_id: f.producer("producer_id")?,
            next_sequence: f.sequence("next_sequence")?,
            idle_ns: f.counter("idle_ns")?,
            is_active: f.bool("is_active")?,
            is_anonymous: f.bool("is_anonymous")?,
        })
    }
}

impl ProducerRow<'_> {
    /// A copy that owns its name.
    pub fn into_owned(self) -> ProducerRow<'static> {
        ProducerRow { name: Cow::Owned(self.name.into_owned()), ..self }
    }
}
