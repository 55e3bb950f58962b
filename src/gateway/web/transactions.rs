//! `POST /v1/transactions`: the body is the input of `tercet transaction`.
//!
//! A transaction uses the connections of the tables, so it counts against the limits of [`Tables`].

use serde_json::Value;
use tercet_core::http::Exchange;
use tercet_ops::forms::transaction::{self, JSON_BYTES_MAX, Stored, has_puts, parse, to_json};
use tercet_ops::import::event::id_prefix;

use super::error::{WebError, add_warning};
use super::parameters::Parameters;
use super::publish::read_idempotency_key;
use super::publishers::Publishers;
use super::tables::Tables;
use super::trace::read_trace;
use super::upload::read_body;

pub fn commit(
    exchange: &mut Exchange,
    parameters: Parameters,
    tables: &Tables,
    publishers: &Publishers,
) -> Result<Value, WebError> {
    parameters.finish()?;
    let header_id = read_idempotency_key(exchange, publishers)?.map(String::into_bytes);
    // `_share` reserves the transaction's memory in the budget until the cluster has answered.
    let (json, _share) = read_body(exchange, &publishers.budget, "body", JSON_BYTES_MAX)?;
    let mut request = parse(&json, &id_prefix(&tables.cluster)).map_err(WebError::bad_input)?;
    drop(json);
    if request.id.is_some() && header_id.is_some() && request.id != header_id {
        return Err(WebError::bad_input("`id` and Idempotency-Key differ; remove one"));
    }
    request.id = request.id.or(header_id);
    read_trace(&exchange.request).iter().for_each(|trace| request.add_trace(trace));

    let Stored { committed, warnings } =
        tables.take_turn(has_puts(&request), || transaction::commit(&tables.cluster, &request))?;
    let mut answer = to_json(&committed);
    for warning in warnings {
        add_warning(&mut answer, Some(warning));
    }
    Ok(answer)
}
