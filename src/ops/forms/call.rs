//! The event of one call, for `tercet call` and `tercet web`.

use tercet_client::{Error, Event};
use tercet_core::entry::{ID_ATTRIBUTE, KEY_ATTRIBUTE, check_key};

/// Passes the event to `send`.
pub fn with_call<T>(
    topic: &str,
    body: &[u8],
    key: Option<&str>,
    id: Option<&str>,
    send: impl FnOnce(Event<'_>) -> Result<T, Error>,
) -> Result<T, Error> {
    key.map_or(Ok(()), |key| check_key(key.as_bytes())).map_err(Error::BadName)?;
    let attributes = [(KEY_ATTRIBUTE, key), (ID_ATTRIBUTE, id)].into_iter();
    let attributes = Vec::from_iter(attributes.filter_map(|(name, value)| Some((name, value?.as_bytes()))));
    send(Event::new(topic, body).with_attributes(&attributes))
}
