//! `POST /v1/services/NAME/query` and `/call`: send the body to the service, and answer with the service's bytes.
//!
//! A query publishes nothing, so it needs no `--allow-publish`. Each request has a client to itself, so an error that ends a caller
//! reaches no other request. Of [`Publishers`], this file uses only the cluster and the memory budget for bodies.

use std::time::Instant;

use parking_lot::Mutex;
use tercet_client::{Caller, Cluster, Error, Event, Reply, ServiceClient};
use tercet_core::base::limits::{EVENT_BODY_BYTES_MAX, QUERY_BYTES_MAX};
use tercet_core::http::Exchange;
use tercet_ops::forms::call::with_call;

use super::error::WebError;
use super::parameters::Parameters;
use super::publish::read_idempotency_key;
use super::publishers::{Publishers, is_safe_to_repeat};
use super::trace::read_trace;
use super::upload::{check_encoding, read_body};

/// The maximum number of clients for queries that keep their connections between requests.
const IDLE_QUERIES_MAX: usize = 16;
/// The same for callers. Opening one takes as long as a call.
const IDLE_CALLERS_MAX: usize = 64;
const BYTES: &str = "application/octet-stream";

/// The request of a path, with the service's name as it was sent.
pub enum ServicePath<'a> {
    Query(&'a str),
    Call(&'a str),
}

impl<'a> ServicePath<'a> {
    pub fn parse(path: &'a str) -> Option<Self> {
        let rest = path.strip_prefix("/v1/services/")?;
        rest.strip_suffix("/query").map(Self::Query).or_else(|| rest.strip_suffix("/call").map(Self::Call))
    }
}

/// The clients of finished requests, each with the name of its service. The most recently used client is last.
struct IdleClients<T, const MAX: usize>(Mutex<Vec<(String, T)>>);

impl<T, const MAX: usize> Default for IdleClients<T, MAX> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<T, const MAX: usize> IdleClients<T, MAX> {
    /// Only the most recently used client is considered.
    fn take(&self, name: &str) -> Option<T> {
        self.0.lock().pop_if(|(service, _)| service == name).map(|(_, client)| client)
    }

    fn keep(&self, name: &str, client: T) {
        let mut idle = self.0.lock();
        if idle.len() == MAX {
            idle.remove(0);
        }
        idle.push((name.to_owned(), client));
    }
}

/// Keeps clients, so that later requests need no new connection.
#[derive(Default)]
pub struct Services {
    for_queries: IdleClients<ServiceClient, IDLE_QUERIES_MAX>,
    callers: IdleClients<Caller, IDLE_CALLERS_MAX>,
}

impl Services {
    pub fn query(
        &self,
        exchange: &mut Exchange,
        name: &str,
        mut parameters: Parameters,
        publishers: &Publishers,
    ) -> Result<(), WebError> {
        let offset = parameters.take_number("offset")?;
        parameters.finish()?;
        let (request, share) = read_body(exchange, &publishers.budget, "request", QUERY_BYTES_MAX)?;

        // A client whose query fails is dropped, and doesn't return to the list.
        let mut service = self.for_queries.take(name).map_or_else(|| publishers.cluster.service(name), Ok)?;
        let answer = service.query(request, offset)?;
        // The request's memory returns to the budget before the answer is sent, which a slow client can delay.
        drop(share);
        exchange.add_header("Tercet-Offset", &service.last_offset().to_string());
        self.for_queries.keep(name, service);
        Ok(exchange.answer("200 OK", BYTES, &answer)?)
    }

    pub fn call(
        &self,
        exchange: &mut Exchange,
        name: &str,
        mut parameters: Parameters,
        publishers: &Publishers,
    ) -> Result<(), WebError> {
        let topic = parameters.take("topic");
        let key = parameters.take("key");
        parameters.finish()?;
        let topic = topic.ok_or_else(|| WebError::bad_input("add topic, the topic of the call's event"))?;
        check_encoding(exchange)?;
        let id = read_idempotency_key(exchange, publishers)?;
        let (body, share) = read_body(exchange, &publishers.budget, "call", EVENT_BODY_BYTES_MAX)?;

        let trace = read_trace(&exchange.request);
        let send = |event: Event<'_>| {
            let mut attributes = event.attributes.to_vec();
            trace.iter().for_each(|trace| trace.add_to(&mut attributes));
            self.send_call(&publishers.cluster, name, event.with_attributes(&attributes))
        };
        let reply = with_call(&topic, &body, key.as_deref(), id.as_deref(), send).map_err(explain)?;
        drop(body);
        drop(share);
        if let Some(offset) = reply.offset {
            exchange.add_header("Tercet-Offset", &offset.to_string());
        }
        exchange.add_header("Tercet-Duplicate", &reply.is_duplicate.to_string());
        Ok(exchange.answer("200 OK", BYTES, &reply.body)?)
    }

    fn send_call(&self, cluster: &Cluster, name: &str, event: Event<'_>) -> Result<Reply, Error> {
        loop {
            let idle = self.callers.take(name);
            let is_new = idle.is_none();
            let mut caller = idle.map_or_else(|| cluster.anonymous_caller(name), Ok)?;
            let started = Instant::now();
            let result = caller.call(event);
            match &result {
                Err(error) if error.call_sequence().is_none() => {
                    caller.abandon();
                    if !is_new && is_safe_to_repeat(error, started) {
                        continue;
                    }
                }
                _ => {
                    caller.free_memory();
                    self.callers.keep(name, caller);
                }
            }
            return result;
        }
    }
}

fn explain(error: Error) -> WebError {
    match error {
        Error::NotAcknowledged { reason, .. } => {
            let advice =
                "Repeat the request only with the same Idempotency-Key; otherwise it can be applied twice";
            WebError::new(
                "504 Gateway Timeout",
                "NotAcknowledged",
                format!("the call may be applied or not: {reason}. {advice}"),
            )
        }
        Error::Rejected { offset, .. } | Error::ReplyForgotten { offset, .. } => {
            WebError::from(error).with_field("offset", offset)
        }
        error => error.into(),
    }
}
