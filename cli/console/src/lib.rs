//! The console: web pages at a broker's HTTP port. It calls the client API with the token of its visitor. While the
//! cluster requires no login, it changes the cluster only if the config `console_changes` allows it.
//!
//! The host name in a request must be an IP address, a name without a dot, or in `console_allowed_hosts`. Otherwise a
//! website could point its own name at the broker's address and read records through a visitor's browser.
//!
//! | File | Content |
//! |---|---|
//! | `components` | tables, forms, numbers, times, charts and the frame of all pages |
//! | `configs` | the configs of a topic or a queue, and the form that changes them |
//! | `clients` | one client for the token of each visitor |
//! | `view` | the context of a page, and the reasons why it cannot be shown |
//! | `request` | decoding of addresses and forms, and allowed host names |
//! | `place` | offsets and times in forms, and their time zone |
//! | `overview`, `topics`, `amqp`, `mirrors`, `transactions`, `connections`, `brokers`, `alerts`, `users` | the pages |
//! | `groups`, `queues` | their pages, and those of routes and schedules |
//! | `content` | decoding, matching and displaying keys, values and headers |
//! | `names` | the names that AMQP clients gave to topics and queues |
//! | `lookups` | one call for each of many groups or queues |
//! | `records` | searching, downloading and writing the records of a topic |
//! | `history` | the samples of the last hour that charts show |
//! | `local_cluster` | fault injection in a cluster of `tidelog dev` |
//! | `assets` | style; refreshing, local times, pickers, sorting and following |

#![forbid(unsafe_code)]
#![allow(missing_docs, clippy::missing_errors_doc, clippy::missing_panics_doc, reason = "an internal crate")]

mod alerts;
mod amqp;
mod brokers;
mod clients;
mod components;
mod configs;
mod connections;
mod content;
mod groups;
mod history;
mod local_cluster;
mod lookups;
mod mirrors;
mod names;
mod notice;
mod overview;
mod place;
mod queues;
mod records;
mod request;
mod topics;
mod transactions;
mod users;
mod view;

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tidelog_broker::config::BrokerConfig;
use tidelog_client::{Client, Operation, Resource};
use tidelog_proto::security::AMQP_TOPIC;
use tidelog_server::Broker;
use tidelog_server::transport::http::{Form as SentForm, Page, PageRequest, Pages, StatusCode, Visitor};
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use self::clients::Clients;
use self::components::form::Refusal;
use self::components::layout::{self, Layout};
pub use self::content::Schemas;
use self::history::History;
use self::local_cluster::Faults;
pub use self::local_cluster::{Fault, LocalBroker, LocalCluster};
use self::names::{NameCache, Names};
use self::request::{FieldError, Parameters, is_allowed_host, parameters, path_parts};
use self::topics::Tab;
use self::view::{Failure, Shown, View, page};

/// Maximum number of pages rendered at once. Each page uses memory, and the same port must still serve metrics and
/// health.
const PAGES_MAX: usize = 8;

/// Maximum number of long searches and downloads that run at once.
const LONG_SEARCHES_MAX: usize = 2;

/// The pages that count as long searches: they read whole topics, or make a call for each group or queue.
const LONG_PAGES: [&str; 4] = ["amqp", "connections", "routes", "schedules"];

/// How long such a page waits for its turn.
const LONG_PAGE_WAIT: Duration = Duration::from_secs(10);

/// Static files: path, content type and text.
const FILES: [(&str, &str, &str); 3] = [
    ("/console.css", "text/css; charset=utf-8", include_str!("assets/console.css")),
    ("/icon.svg", "image/svg+xml", include_str!("assets/icon.svg")),
    ("/console.js", "text/javascript; charset=utf-8", include_str!("assets/console.js")),
];

/// The pages of one broker.
#[derive(Clone)]
pub struct Console(Arc<Shared>);

struct Shared {
    clients: Clients,
    broker_id: u32,
    data_dir: PathBuf,
    /// The config `console_changes`.
    may_change: bool,
    allowed_hosts: Vec<String>,
    places: Semaphore,
    /// Limits how many long searches and downloads run at once.
    long_places: Semaphore,
    history: History,
    schemas: Schemas,
    names: NameCache,
    /// Renders the metrics of this broker.
    metrics: Box<dyn Fn() -> String + Send + Sync>,
    find_local_cluster: fn(&Path) -> Option<LocalCluster>,
}

impl Console {
    /// Creates the console of a broker, and starts to sample the cluster. `local_cluster` finds the `tidelog dev`
    /// cluster that has a broker with this data directory.
    pub fn new(
        config: &BrokerConfig,
        broker: &Broker,
        schemas: Schemas,
        local_cluster: fn(&Path) -> Option<LocalCluster>,
    ) -> Self {
        // With `dev`, the advertised address may be a port of the container's host, which this process cannot reach.
        let advertised = config.advertise.clone().filter(|_| !config.dev);
        let address = advertised.unwrap_or_else(|| broker.address().to_string());
        let shared = Arc::new(Shared {
            clients: Clients::new(address, broker.local_link()),
            broker_id: config.node_id.get(),
            data_dir: config.data_dir.clone(),
            may_change: config.console_changes,
            allowed_hosts: config.console_allowed_hosts.clone(),
            places: Semaphore::new(PAGES_MAX),
            long_places: Semaphore::new(LONG_SEARCHES_MAX),
            history: History::default(),
            schemas,
            names: NameCache::default(),
            metrics: Box::new(broker.metrics()),
            find_local_cluster: local_cluster,
        });
        if config.console {
            tokio::spawn(sample(Arc::downgrade(&shared), broker.latency_metrics()));
        }
        Self(shared)
    }
}

impl fmt::Debug for Console {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Console").field("broker_id", &self.0.broker_id).finish_non_exhaustive()
    }
}

impl Pages for Console {
    fn answer(&self, request: PageRequest) -> BoxFuture<'static, Page> {
        Arc::clone(&self.0).answer(request, None).boxed()
    }

    fn answer_visitor(&self, request: PageRequest, visitor: Visitor) -> BoxFuture<'static, Page> {
        Arc::clone(&self.0).answer(request, Some(visitor)).boxed()
    }
}

impl Shared {
    async fn answer(self: Arc<Self>, request: PageRequest, visitor: Option<Visitor>) -> Page {
        if !is_allowed_host(&request.host, &self.allowed_hosts) {
            let text = format!(
                "the console does not accept the host name {:?}; use the broker's address or localhost, or add the \
                 name to the broker's config console_allowed_hosts\n",
                request::host_name(&request.host)
            );
            return page(StatusCode::FORBIDDEN, "text/plain; charset=utf-8", text);
        }
        if let Some((_, content_type, text)) = FILES.iter().find(|(path, ..)| *path == request.path) {
            return page(StatusCode::OK, content_type, *text);
        }
        let Some(visitor) = visitor else {
            return page(StatusCode::NOT_FOUND, "text/plain", "there is no such file\n");
        };
        if request.path == "/" && !visitor.may(Operation::Describe, Resource::Cluster) {
            return Page { location: Some("/topics".to_owned()), ..page(StatusCode::SEE_OTHER, "text/plain", "") };
        }
        let Ok(_place) = self.places.try_acquire() else {
            let text = "the console is busy; try again in some seconds\n";
            return page(StatusCode::SERVICE_UNAVAILABLE, "text/plain", text);
        };
        let path = path_parts(&request.path);
        let parameters = parameters(&request.query);
        let is_long = records::is_long(&path, &parameters) || queues::is_long(&path, &parameters);
        let is_long_page = LONG_PAGES.iter().any(|page| path == [*page]);
        let wait = if is_long_page { LONG_PAGE_WAIT } else { Duration::ZERO };
        let long_place =
            if is_long || is_long_page { Some(timeout(wait, self.long_places.acquire()).await) } else { None };
        if matches!(long_place, Some(Err(_))) {
            let text = "too many long searches and downloads are running; try again when one has ended\n";
            return page(StatusCode::SERVICE_UNAVAILABLE, "text/plain", text);
        }
        let client = match self.clients.with_token(visitor.token.as_ref()).await {
            Ok(client) => client,
            Err(error) => return framed(&visitor, &path, 0, &parameters, Err(Failure::Cluster(error.to_string()))),
        };
        let Some(form) = request.form else {
            if let Some(download) = records::download(&client, &self.schemas, &path, &parameters).await {
                return download;
            }
            let show = self.show(&client, &visitor, &path, &parameters, None);
            let (shown, alert_count) = tokio::join!(show, alert_count(&client, &visitor));
            return framed(&visitor, &path, alert_count, &parameters, shown);
        };
        // Run the change on its own task, so that it completes even if the browser disconnects.
        let changed = tokio::spawn({
            let (shared, client, path) = (Arc::clone(&self), client.clone(), path.clone());
            let may_change = (self.may_change(&visitor), visitor.may(Operation::Alter, Resource::Cluster));
            async move { shared.change(&client, may_change, &path, &form, &request.host).await }
        });
        match changed.await.unwrap_or_else(|_| Err(Failure::Refused("the broker aborted the request".to_owned()))) {
            Ok(location) => Page { location: Some(location), ..page(StatusCode::SEE_OTHER, "text/plain", "") },
            Err(Failure::Form(refusal)) => {
                let path = page_of_form(path);
                let show = self.show(&client, &visitor, &path, &parameters, Some(&refusal));
                let (shown, alert_count) = tokio::join!(show, alert_count(&client, &visitor));
                let page =
                    framed(&visitor, &path, alert_count, &parameters, shown.map(|body| layout::refused(&path, &body)));
                Page { status: StatusCode::BAD_REQUEST, ..page }
            }
            Err(failure) => framed(&visitor, &path, 0, &parameters, Err(failure)),
        }
    }

    /// Checks whether the console passes changes on. While logins are required, the cluster's rules decide about them.
    const fn may_change(&self, visitor: &Visitor) -> bool {
        self.may_change || visitor.is_login_required
    }

    async fn names(&self, client: &Client, visitor: &Visitor) -> Arc<Names> {
        let may_read = visitor.may(Operation::Read, Resource::Topic(AMQP_TOPIC));
        if may_read { self.names.current(client).await } else { Arc::default() }
    }

    async fn show(
        &self,
        client: &Client,
        visitor: &Visitor,
        path: &[String],
        parameters: &Parameters,
        refusal: Option<&Refusal>,
    ) -> Shown {
        let (may_change, is_refresh) = (self.may_change(visitor), parameters.contains_key("refresh"));
        let names = &self.names(client, visitor).await;
        let Self { history, schemas, .. } = self;
        let view = View { client, visitor, parameters, refusal, may_change, is_refresh, history, schemas, names };
        match &path.iter().map(String::as_str).collect::<Vec<_>>()[..] {
            [] | ["brokers" | "alerts" | "connections"] if !view.may(Operation::Describe, Resource::Cluster) => {
                Err(Failure::Forbidden("This page needs the permission to describe the cluster.".to_owned()))
            }
            [] => overview::show(view).await,
            ["topics"] => topics::list(view).await,
            // Released consoles link to a copy of a record at the topic's own address.
            ["topics", topic] if parameters.contains_key("again") => topics::show(view, topic, Tab::Write).await,
            ["topics", topic] => topics::show(view, topic, Tab::Records).await,
            ["topics", topic, tab] if let Some(tab) = Tab::named(tab) => topics::show(view, topic, tab).await,
            ["groups"] => groups::list(view).await,
            ["groups", group] => groups::show(view, group).await,
            ["queues", rest @ ..] => queues::show(view, rest).await,
            ["schedules"] => queues::schedules::list(view).await,
            ["routes"] => groups::routes::list(view).await,
            ["connections"] => {
                let connections = self.clients.link.connections();
                let local = connections::Local { broker_id: self.broker_id, connections, metrics: (self.metrics)() };
                connections::show(view, local).await
            }
            ["amqp"] => amqp::show(view).await,
            ["mirrors"] => mirrors::show(view).await,
            ["transactions"] => transactions::show(view).await,
            ["brokers"] => {
                brokers::show(view, self.local_cluster(visitor.may(Operation::Alter, Resource::Cluster)).await.as_ref())
                    .await
            }
            ["alerts"] => alerts::show(view).await,
            ["users"] => users::show(view).await,
            _ => Err(Failure::NotFound("There is no such page.".to_owned())),
        }
    }

    /// Applies a submitted form, and returns the URL of the page that shows the result.
    async fn change(
        &self,
        client: &Client,
        (may_change, may_inject): (bool, bool),
        path: &[String],
        form: &SentForm,
        host: &str,
    ) -> Result<String, Failure> {
        if !may_change {
            return Err(Failure::Refused("the config console_changes of this broker is off".to_owned()));
        }
        // CSRF check: any website can submit a form here, but it cannot forge the `Origin` header.
        if form.origin.split_once("://").is_none_or(|(_, origin)| origin != host) {
            return Err(Failure::Refused(format!(
                "the form comes from another origin, {:?}, not from {host:?}; a proxy must forward the header Host",
                form.origin
            )));
        }
        let fields = parameters(&form.fields);
        let refused = |form, error| Failure::Form(Box::new(Refusal { form, fields: fields.clone(), error }));
        let (form, changed): (_, Result<String, FieldError>) =
            match &path.iter().map(String::as_str).collect::<Vec<_>>()[..] {
                ["topics"] => ("create", topics::create(client, &fields).await),
                ["topics", topic, "records"] => ("write", records::write(client, &self.schemas, topic, &fields).await),
                ["topics", topic, "configs"] => ("configs", topics::alter(client, topic, &fields).await),
                ["topics", topic, "partitions"] => ("partitions", topics::add_partitions(client, topic, &fields).await),
                ["topics", topic, "start"] => ("start", topics::delete_records(client, topic, &fields).await),
                ["topics", topic, "deletion"] => ("deletion", topics::delete(client, topic, &fields).await),
                ["groups", group, "offsets"] => ("seek", groups::seek::set(client, group, &fields).await),
                ["groups", group, "deletion"] => ("deletion", groups::deletion::delete(client, group, &fields).await),
                ["queues", rest @ ..] => queues::change(client, &self.schemas, rest, &fields).await?,
                ["brokers", verb] => match self.local_cluster(may_inject).await {
                    Some(cluster) => ("faults", cluster.change(verb, &fields).await),
                    None => return Err(Failure::Refused("tidelog dev has not started this broker".to_owned())),
                },
                _ => return Err(Failure::NotFound("There is no such form.".to_owned())),
            };
        changed.map_err(|error| refused(form, error))
    }

    /// Returns the `tidelog dev` cluster that this broker belongs to. Returns `None` if changes are not allowed.
    async fn local_cluster(&self, is_authorized: bool) -> Option<Faults> {
        let (find, data_dir) = (self.find_local_cluster, self.data_dir.clone());
        if !self.may_change || !is_authorized {
            return None;
        }
        let cluster = spawn_blocking(move || find(&data_dir)).await.ok()??;
        Some(Faults { cluster, own_id: self.broker_id })
    }
}

/// Samples the cluster until the console is dropped.
async fn sample(console: Weak<Shared>, metrics: impl Fn() -> String + Send + Sync) {
    while let Some(console) = console.upgrade() {
        // If the client cannot connect, skip this sample, which leaves a gap in the charts.
        if let Ok(client) = console.clients.with_token(console.clients.link.monitor_token().as_ref()).await {
            console.history.sample(&client, &metrics()).await;
        }
        let interval = console.history.interval();
        drop(console);
        sleep(interval).await;
    }
}

/// Returns the path of the page that has the form which posts to `path`.
fn page_of_form(mut path: Vec<String>) -> Vec<String> {
    match &mut path[..] {
        [list, _, form] if list == "topics" => {
            Tab::of_form(form).unwrap_or(Tab::Records).segment().clone_into(form);
        }
        [_, _, ..] => drop(path.pop()),
        _ => {}
    }
    path
}

async fn alert_count(client: &Client, visitor: &Visitor) -> usize {
    if visitor.may(Operation::Describe, Resource::Cluster) { alerts::count(client).await } else { 0 }
}

/// Wraps a page in the common layout. If the page cannot be shown, renders the reason in its place.
fn framed(visitor: &Visitor, path: &[String], alert_count: usize, parameters: &Parameters, shown: Shown) -> Page {
    let (status, body) = match shown {
        Ok(body) => (StatusCode::OK, body),
        Err(failure) => (failure.status(), failure.explain()),
    };
    let notice = notice::notice(path, parameters).filter(|_| status == StatusCode::OK);
    let (user, warning) = (visitor.user.as_deref(), visitor.exposure.as_deref());
    let text = Layout { path, user, warning, alert_count, notice, body }.page();
    page(status, "text/html; charset=utf-8", text)
}
