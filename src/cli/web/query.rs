//! `POST /v1/services/NAME/query`: sends the body to the service as a query, and answers with the service's reply.
//!
//! A query publishes nothing, so it needs no `--allow-publish`. Of [`Publishers`], it uses only the cluster and the memory budget for
//! bodies.

use parking_lot::Mutex;

use super::error::WebError;
use super::parameters::Parameters;
use super::publishers::Publishers;
use super::upload::read_body;
use crate::ServiceClient;
use crate::base::limits::QUERY_BYTES_MAX;
use crate::http::Exchange;

/// The maximum number of clients that keep their connections between requests.
const IDLE_MAX: usize = 16;

/// The name in the path of a query, as it was sent.
pub fn parse_service_name(path: &str) -> Option<&str> {
    path.strip_prefix("/v1/services/")?.strip_suffix("/query")
}

struct IdleClient {
    /// The name of the service.
    name: String,
    service: ServiceClient,
}

/// Keeps the clients of finished queries, so that later queries need no new connection.
#[derive(Default)]
pub struct Queries {
    /// The most recently used client is last.
    idle: Mutex<Vec<IdleClient>>,
}

impl Queries {
    pub fn answer(
        &self,
        exchange: &mut Exchange,
        name: String,
        mut parameters: Parameters,
        publishers: &Publishers,
    ) -> Result<(), WebError> {
        let offset = parameters.take_number("offset")?;
        parameters.finish()?;
        let (request, share) = read_body(exchange, &publishers.budget, "request", QUERY_BYTES_MAX)?;

        // Only the most recently used client is considered. A client whose query fails is dropped, and doesn't return to the list.
        let idle = self.idle.lock().pop_if(|idle| idle.name == name);
        let mut service = idle.map_or_else(|| publishers.cluster.service(&name), |idle| Ok(idle.service))?;
        let answer = service.query(request, offset)?;
        // The request's memory returns to the budget before the answer is sent, which a slow client can delay.
        drop(share);
        exchange.add_header("Tercet-Offset", &service.last_offset().to_string());

        let mut idle = self.idle.lock();
        if idle.len() == IDLE_MAX {
            idle.remove(0);
        }
        idle.push(IdleClient { name, service });
        drop(idle);
        Ok(exchange.answer("200 OK", "application/octet-stream", &answer)?)
    }
}
