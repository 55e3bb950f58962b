//! `tercet web`: a page for people, and HTTP for programs.
//!
//! This server is an ordinary client of the cluster, and all its users have the permissions of its certificate. This file starts and stops
//! the server, and routes each request after `guards` has accepted it. A request can change the cluster only with `--allow-publish`.
//!
//! Requests run in parallel, and share the parts of [`Web`]: open publishers, recent answers of the cluster, and limits.

mod conditions;
mod error;
mod guards;
mod history;
mod interrupt;
mod overview;
mod parameters;
mod publish;
mod publishers;
mod read;
mod rows;
mod search;
mod selection;
mod services;
mod source;
mod tables;
mod timers;
mod topics;
mod trace;
mod transactions;
mod upload;

use std::io::{self};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use serde_json::Value;

use self::error::WebError;
use self::guards::Guards;
pub use self::guards::parse_origin;
use self::interrupt::Interrupt;
use self::overview::{CachedAnswer, Overview, ask_standbys};
use self::parameters::Parameters;
use self::publish::publish;
use self::publishers::Publishers;
pub use self::read::{READER_DESCRIPTORS, READERS_MAX};
use tercet_client::{Cluster, Error, parse_cluster_id};
use tercet_core::base::text::shown;
use tercet_core::http::{Exchange, HttpServer, Limits, Request, decode_path};
use tercet_ops::forms::json::to_json_line;
use tercet_ops::health::archive::ArchiveList;
use tercet_ops::health::lists;
use tercet_ops::health::tables::TableList;
use tercet_ops::retry::retry;

use self::read::{Streams, read};
use self::services::{ServicePath, Services};
use self::tables::{Tables, Target};
use self::topics::Topics;

pub struct Options {
    pub listen: SocketAddr,
    pub allows_publish: bool,
    /// The origins of other pages that may send requests, as [`parse_origin`] returns them.
    pub origins: Vec<String>,
    pub token_file: Option<PathBuf>,
    /// How many answers with events may be open at once.
    pub readers_max: usize,
}

/// Each message is one line.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The user must change an option.
    #[error("{0}")]
    BadOption(String),
    #[error(transparent)]
    Cluster(#[from] Error),
}

const LIMITS: Limits = Limits {
    connections_max: 256,
    // Browsers send the cookies of all programs on a machine to each of them.
    head_bytes_max: 64 << 10,
    timeout: Duration::from_secs(30),
    idle_timeout: Some(Duration::from_secs(60)),
};
/// How long the cluster can be without a leader before a request fails.
pub const TIMEOUT: Duration = Duration::from_secs(10);
/// Requests that are not answered this long after the stop are given up.
const STOP_TIMEOUT: Duration = Duration::from_secs(4);
/// Uploads of lines and answers with events are interrupted this long after the stop. Until [`STOP_TIMEOUT`], they can still tell their
/// clients where to continue.
const LINES_STOP_TIMEOUT: Duration = Duration::from_secs(3);
const NO_NAME: &str = "add name, the name of the consumer";
const JSON: &str = "application/json";
/// Events are untrusted input, so the browser may run only the page's own script.
const SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; \
                               frame-ancestors 'none'; require-trusted-types-for 'script'";

const SCRIPT: &str = concat!(
    include_str!("page/base.js"),
    include_str!("page/overview.js"),
    include_str!("page/lists.js"),
    include_str!("page/events.js"),
    include_str!("page/event.js"),
    include_str!("page/tables.js"),
    include_str!("page/views.js"),
);

/// A file of the page in the browser.
struct PageFile {
    path: &'static str,
    content_type: &'static str,
    content: &'static str,
}

const PAGE: [PageFile; 3] = [
    PageFile {
        path: "/",
        content_type: "text/html; charset=utf-8",
        content: include_str!("page/index.html"),
    },
    PageFile {
        path: "/page.css",
        content_type: "text/css; charset=utf-8",
        content: include_str!("page/page.css"),
    },
    PageFile { path: "/page.js", content_type: "text/javascript; charset=utf-8", content: SCRIPT },
];

struct Web {
    guards: Guards,
    overview: Arc<Overview>,
    /// Also has the cluster's client and the memory budget for bodies, which requests need even without `--allow-publish`.
    publishers: Publishers,
    allows_publish: bool,
    consumers: CachedAnswer,
    producers: CachedAnswer,
    archive: CachedAnswer,
    standbys: CachedAnswer,
    table_list: CachedAnswer,
    tables: Tables,
    topics: Topics,
    services: Services,
    /// Limits the open answers with events or rows, and ends them when the server stops.
    streams: Arc<Streams>,
}

/// Serves requests on its own threads.
pub struct Server {
    http: HttpServer,
    streams: Arc<Streams>,
    interrupt: Interrupt,
}

impl Server {
    /// Events and tables use clones of `for_requests`, so that a conditional write notices a restore after any kind of read. The overview
    /// needs a client with a short timeout.
    pub fn start(
        for_requests: Cluster,
        for_overview: Cluster,
        options: &Options,
    ) -> Result<Self, StartError> {
        let guards = Guards::new(options).map_err(StartError::BadOption)?;
        let interrupt = Interrupt::default();
        let streams = Arc::new(Streams::new(options.readers_max, interrupt.clone()));
        let web = Web {
            guards,
            overview: Overview::start(for_overview),
            publishers: Publishers::new(for_requests.clone(), interrupt.clone()),
            allows_publish: options.allows_publish,
            consumers: CachedAnswer::new(|cluster| Ok(lists::consumers_json(&cluster.consumers()?))),
            archive: CachedAnswer::new(|cluster| Ok(ArchiveList::read(cluster)?.to_json())),
            standbys: CachedAnswer::new(ask_standbys),
            producers: CachedAnswer::new(|cluster| Ok(lists::producers_json(&cluster.producers()?))),
            table_list: CachedAnswer::new(|cluster| Ok(TableList::read(cluster)?.to_json())),
            tables: Tables::new(for_requests)?,
            topics: Topics::default(),
            services: Services::default(),
            streams: Arc::clone(&streams),
        };

        let http = HttpServer::start(options.listen, LIMITS, move |exchange| web.serve(exchange));
        Ok(Self { http: http.map_err(|error| StartError::BadOption(error.to_string()))?, streams, interrupt })
    }

    /// Endless streams stop at once. Other requests get some time to finish.
    pub fn stop(self) {
        let Self { http, streams, interrupt } = self;
        streams.stop();
        std::thread::spawn(move || {
            std::thread::sleep(LINES_STOP_TIMEOUT);
            interrupt.set();
        });
        http.finish(Instant::now() + STOP_TIMEOUT);
    }
}

impl Web {
    fn serve(&self, exchange: &mut Exchange) -> io::Result<()> {
        exchange.add_header("Content-Security-Policy", SECURITY_POLICY);
        exchange.add_header("X-Content-Type-Options", "nosniff");
        exchange.add_header("Cross-Origin-Resource-Policy", "same-origin");
        exchange.add_header("Referrer-Policy", "no-referrer");
        exchange.add_header("Cache-Control", "no-store");
        let answered = match exchange.request.path.as_str() {
            "/livez" | "/readyz" => self.answer_probe(exchange),
            _ => self.guards.check(exchange).and_then(|()| self.route(exchange)),
        };
        answered.or_else(|error| error.answer(exchange))
    }

    /// Answers `/livez` and `/readyz`. Health checks have no token and use any host name, so they skip the guards, and get no details.
    fn answer_probe(&self, exchange: &mut Exchange) -> Result<(), WebError> {
        if !matches!(exchange.request.method.as_str(), "GET" | "HEAD") {
            return Err(WebError::wrong_method(exchange, "GET, HEAD", ""));
        }
        let is_ok = exchange.request.path == "/livez" || self.overview.reaches_leader();
        let (status, text) =
            if is_ok { ("200 OK", "ok\n") } else { ("503 Service Unavailable", "no leader is reachable\n") };
        Ok(exchange.answer(status, "text/plain; charset=utf-8", text.as_bytes())?)
    }

    fn route(&self, exchange: &mut Exchange) -> Result<(), WebError> {
        self.check_cluster_id(&mut exchange.request)?;
        let target = Target::take(&mut exchange.request)?;
        let is_cancel = exchange.request.method == "DELETE" && exchange.request.path == "/v1/timers";
        let is_row = is_cancel || target.as_ref().is_some_and(|target| target.key.is_some());
        conditions::refuse_unchecked(&exchange.request, is_row)?;
        if let Some(target) = target {
            return self.route_table(exchange, &target);
        }
        let method = exchange.request.method.clone();
        let path = exchange.request.path.clone();
        let page = PAGE.iter().find(|file| file.path == path);
        let methods: &[&str] = match path.as_str() {
            "/v1/status" | "/v1/history" | "/v1/consumers" | "/v1/consumers/show" | "/v1/producers"
            | "/v1/tables" | "/v1/topics" | "/v1/archive" | "/v1/standbys" => &["GET", "HEAD"],
            "/v1/events" => &["GET", "HEAD", "POST"],
            "/v1/timers" => &["GET", "HEAD", "DELETE"],
            "/v1/consumers/retry" | "/v1/transactions" => &["POST"],
            _ if ServicePath::parse(&path).is_some() => &["POST"],
            _ if page.is_some() => &["GET", "HEAD"],
            _ => return Err(WebError::not_found(&shown(&method), &shown(&path))),
        };
        if !methods.contains(&method.as_str()) {
            return Err(WebError::wrong_method(exchange, &methods.join(", "), ""));
        }

        if let Some(file) = page {
            return Ok(exchange.answer("200 OK", file.content_type, file.content.as_bytes())?);
        }
        if path == "/v1/timers" {
            let answer = match method.as_str() {
                "DELETE" => self
                    .check_allows_publish()
                    .and_then(|()| timers::cancel(&mut exchange.request, &self.tables)),
                _ => timers::list(&mut exchange.request, &self.tables),
            };
            return Ok(exchange.answer("200 OK", JSON, &to_json_line(&answer?))?);
        }

        if path == "/v1/events" && method != "POST" {
            return read(exchange, &self.publishers.cluster, &self.streams);
        }

        let parameters = Parameters::of(&exchange.request)?;
        if let Some(path) = ServicePath::parse(&path) {
            return self.route_service(exchange, &path, parameters);
        }
        let answer = match path.as_str() {
            _ if method == "POST" => self.change(exchange, parameters)?,
            "/v1/topics" => self.topics.list(parameters, &self.publishers.cluster)?,
            "/v1/consumers/show" => self.show_consumer(parameters)?,
            path => self.show(path, parameters)?,
        };
        Ok(exchange.answer("200 OK", JSON, &to_json_line(&answer))?)
    }

    fn route_service(
        &self,
        exchange: &mut Exchange,
        path: &ServicePath<'_>,
        parameters: Parameters,
    ) -> Result<(), WebError> {
        let decode = |name| decode_path(name).map_err(WebError::bad_input);
        match *path {
            ServicePath::Query(name) => {
                self.services.query(exchange, &decode(name)?, parameters, &self.publishers)
            }
            ServicePath::Call(name) => {
                self.check_allows_publish()?;
                self.services.call(exchange, &decode(name)?, parameters, &self.publishers)
            }
        }
    }

    fn route_table(&self, exchange: &mut Exchange, Target { table, key }: &Target) -> Result<(), WebError> {
        match (exchange.request.method.as_str(), key) {
            ("GET" | "HEAD", None) => rows::read(exchange, table, &self.tables, &self.streams),
            (_, None) => {
                Err(WebError::wrong_method(exchange, "GET, HEAD", ", or add a key: /v1/tables/NAME/KEY"))
            }
            ("GET" | "HEAD", Some(key)) => self.tables.get(exchange, table, key),
            ("PUT" | "DELETE", Some(key)) => {
                self.check_allows_publish()?;
                self.tables.change(exchange, table, key, &self.publishers.budget)
            }
            (_, Some(_)) => Err(WebError::wrong_method(exchange, "GET, HEAD, PUT, DELETE", "")),
        }
    }

    /// Refuses a request whose `cluster_id` names another cluster, because its offsets and `ETag`s mean other events here.
    fn check_cluster_id(&self, request: &mut Request) -> Result<(), WebError> {
        let Some(text) = request.take_bytes("cluster_id").map_err(WebError::bad_input)? else {
            return Ok(());
        };
        let required = parse_cluster_id(&String::from_utf8_lossy(&text)).map_err(WebError::bad_input)?;
        // Asking the cluster would prove nothing, because the request's other connections could reach a restored cluster.
        let Some(served) = self.tables.cluster.required_id else {
            return Err(WebError::bad_input(
                "this tercet web accepts any cluster, so it can't check cluster_id; start it with --servers ID@HOST:PORT,…",
            ));
        };
        if served == required {
            return Ok(());
        }
        // After a 412, clients would read the row again and retry for ever.
        Err(WebError::forbidden(format!(
            "this tercet web serves cluster {served}, but the request names {required}. If the cluster was restored, restart tercet web \
             with the new id, and discard the offsets and ETags of the old cluster"
        )))
    }

    fn check_allows_publish(&self) -> Result<(), WebError> {
        if self.allows_publish {
            return Ok(());
        }
        Err(WebError::forbidden("this tercet web is read-only; start it with --allow-publish"))
    }

    fn show(&self, path: &str, mut parameters: Parameters) -> Result<Value, WebError> {
        let since = if path == "/v1/history" { parameters.take_number("since")? } else { None };
        parameters.finish()?;
        match path {
            "/v1/status" => {
                let mut status = self.overview.status()?;
                status["allows_publish"] = self.allows_publish.into();
                Ok(status)
            }
            "/v1/history" => Ok(self.overview.history(since.unwrap_or(0))),
            "/v1/consumers" => self.consumers.get(&self.publishers.cluster),
            "/v1/archive" => self.archive.get(&self.publishers.cluster),
            "/v1/standbys" => self.standbys.get(&self.publishers.cluster),
            "/v1/tables" => self.table_list.get(&self.publishers.cluster),
            // `route` has checked the path, so only `/v1/producers` is left.
            _ => self.producers.get(&self.publishers.cluster),
        }
    }

    fn show_consumer(&self, mut parameters: Parameters) -> Result<Value, WebError> {
        let name = parameters.take("name");
        let cluster = &self.publishers.cluster;
        parameters.finish()?;
        let name = name.ok_or_else(|| WebError::bad_input(NO_NAME))?;
        let mut json = lists::consumer_with_workers_json(
            &cluster.consumer_status(&name)?,
            &cluster.consumer_workers(&name)?,
        );
        let binding = cluster.find_binding(&name)?.filter(|binding| !binding.filter.is_empty());
        json["topics"] = binding.map(|binding| binding.filter.split(' ').collect::<Value>()).into();
        Ok(json)
    }

    /// Serves `POST` of `/v1/events`, `/v1/transactions` and `/v1/consumers/retry`. All publish events.
    fn change(&self, exchange: &mut Exchange, mut parameters: Parameters) -> Result<Value, WebError> {
        self.check_allows_publish()?;
        if exchange.request.path == "/v1/events" {
            return publish(exchange, parameters, &self.publishers);
        }
        if exchange.request.path == "/v1/transactions" {
            return transactions::commit(exchange, parameters, &self.tables, &self.publishers);
        }
        let name = parameters.take("name");
        let offset = parameters.take_number("offset")?;
        parameters.finish()?;
        let name = name.ok_or_else(|| WebError::bad_input(NO_NAME))?;
        let retried = retry(&self.publishers.cluster, &name, offset)?;
        retried.describe_left_out().map_or_else(
            || Ok(retried.to_json(&name)),
            |text| Err(WebError::new("409 Conflict", "Conflict", text)),
        )
    }
}

pub const LINES: &str = "application/x-ndjson; charset=utf-8";
