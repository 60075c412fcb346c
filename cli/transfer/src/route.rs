//! `tidelog route`: copies records from topics into a topic as they arrive. It is a consumer group and a producer.

mod instance;
mod loops;
mod mirror;
mod offsets;
mod router;
mod topics;

use std::cell::Cell;
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use regex::Regex;
use serde_json::json;
use tidelog_client::{Client, ClientBuilder, Filter, IsolationLevel};
use tidelog_command::error::{CommandError, RouteError, UsageError};
use tidelog_command::flags::schemas::{Decoding, TopicCount};
use tidelog_command::flags::values;
use tidelog_command::options::{Options, Outcome};
use tidelog_command::session::{Connection, Interrupt, running};
use tidelog_command::terminal::{Counted, note};
use tidelog_records::ends::{self, End};
use tokio::time::{Instant, sleep, timeout};

use self::instance::{Failure, Instance};
use self::mirror::Needs;
use self::router::{Router, Sink};

/// The wait before the route joins its group again after a fault.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// How long the route may take to notice new partitions of its target. Meanwhile, other writers move a key before it.
const METADATA_AGE_MAX: Duration = Duration::from_secs(2);

/// How long a round may take before the route prints what it waits for.
const SILENCE: Duration = Duration::from_secs(8);

/// The number of rounds without records, about 5 s, after which `--exit-at-end` prints what it waits for.
const SILENT_ROUNDS: u32 = 10;

/// Copy records from topics into a topic as they arrive, also into another cluster.
///
/// Within a cluster, each record is copied exactly once, in transactions. Into another cluster, it is copied at least
/// once, and keeps its partition. Keys, values, headers and timestamps do not change, unless they are decoded.
///
/// In another cluster, the route creates a missing target like its source, and follows added partitions and longer
/// retention. To keep offsets, groups and queues too, use `tidelog mirror`.
///
/// The route is a consumer group: it resumes where it has stopped, several processes share its partitions, and
/// `tidelog group describe` shows its lag.
#[derive(Clone, Debug, Args)]
#[command(after_help = "Example:
  tidelog route large --from-pattern 'orders.*' --into large-orders \\
    --filter 'value.amount > 1000' --exit-at-end")]
pub struct Route {
    /// Name of the route, and of its consumer group.
    name: String,
    /// Topics to read.
    #[arg(long, value_name = "TOPIC,...", value_delimiter = ',', required_unless_present = "from_pattern")]
    from: Vec<String>,
    /// Read all topics whose whole name matches this regular expression, including those that are created later.
    #[arg(long, value_name = "REGEX", value_parser = whole_name)]
    from_pattern: Option<Regex>,
    /// Copy only the records that match; see `tidelog consume --help` for the syntax.
    #[arg(long, value_name = "EXPR", value_parser = values::filter)]
    filter: Option<Filter>,
    /// Topic to write.
    #[arg(long, value_name = "TOPIC")]
    into: String,
    /// Named cluster of the target. Only the credentials of that context, or of a login there, are sent to it.
    #[arg(long, value_name = "NAME")]
    into_context: Option<String>,
    /// Addresses of the target's cluster, if it needs no context.
    #[arg(long, value_name = "HOST:PORT,...", conflicts_with = "into_context")]
    into_bootstrap: Option<String>,
    /// Start a new route at the end of its topics, instead of their start.
    #[arg(long)]
    skip_existing: bool,
    /// Resume at the offsets of the group, although they belong to another target or to an application. The target does
    /// not get the records before them. The group must have no members. Later runs do not need this flag.
    #[arg(long)]
    adopt_offsets: bool,
    /// Copy into another cluster's topic that removes records sooner than its source, and never change its configs.
    #[arg(long)]
    allow_other_configs: bool,
    /// Exit when the route has passed all records that exist now.
    #[arg(long)]
    exit_at_end: bool,
    /// Lasting name of this process. After a crash, a process with the same name resumes at once, instead of after
    /// 10 s.
    #[arg(long, value_name = "NAME")]
    instance: Option<String>,
    #[command(flatten)]
    decoding: Decoding,
    #[command(flatten)]
    connection: Connection,
}

impl Route {
    pub fn run(self, options: Options) -> Result<Outcome, CommandError> {
        running::run_in_order(move |interrupt| async move { self.route(options, interrupt).await })
    }

    async fn route(&self, options: Options, mut interrupt: Interrupt) -> Result<Outcome, CommandError> {
        let (instance, mut ends) = interrupt.cancels(RouteError::Interrupted, self.start()).await?;
        let mut records = 0;
        let ended = loop {
            let copied = async {
                let (mut router, mut sink) = instance.join().await?;
                let copied = self.copy(&instance, (&mut router, &mut sink), &mut ends, &mut records, &interrupt);
                let copied = tokio::select! {
                    copied = copied => copied,
                    failure = instance.watch_target() => Err(failure),
                };
                let left = instance::leave(router, sink).await;
                copied?;
                // Only a route that starts at the end needs its start offsets.
                let Some(error) = left.err().filter(|_| self.skip_existing) else { return Ok(()) };
                note(format_args!("to skip no new record, run the route again without --skip-existing"));
                let error = CommandError::NotCommitted { group: self.name.clone(), error };
                Err(Failure { error, is_retriable: false })
            };
            match copied.await {
                Err(Failure { error, is_retriable: true }) if !interrupt.is_asked() => {
                    note(format_args!("route {} will retry: {error}", self.name));
                    sleep(RETRY_DELAY).await;
                }
                ended => break ended,
            }
        };
        instance.delete_own_id().await;
        instance.selector.report_committed(&self.name);
        ended.map_err(|failure| failure.error)?;
        options.print_line(
            format_args!("{} routed into topic {}", Counted(records, "record", "records"), self.into),
            || json!({ "type": "routed", "route": self.name, "records": records, "into": self.into }),
        )
    }

    /// Connects to the clusters, and checks the topics.
    async fn start(&self) -> Result<(Instance<'_>, Vec<End>), CommandError> {
        let topics =
            if self.from.len() > 1 || self.from_pattern.is_some() { TopicCount::Several } else { TopicCount::One };
        let selector = self.decoding.selector(self.filter.as_ref(), topics).await?;
        let source = self.connection.connect_with(with_fresh_metadata).await?;
        let mirror = self.other_cluster().await?.filter(|target| target.cluster_id() != source.cluster_id());
        if mirror.is_none() && (self.names(&self.into) || self.matches(&self.into)) {
            return Err(UsageError::RouteLoop { topic: self.into.clone() }.into());
        }
        let topics = self.sources(&source).await?;
        let mut needs = Needs::default();
        let target = if let Some(mirror) = &mirror {
            needs = self.needs(&source.admin()).await?;
            let target = self.mirror_target(&mirror.admin(), &needs).await?;
            self.note_differences(&target, &needs);
            target
        } else {
            self.local_target(&source, &topics).await?
        };
        self.note_changed_records(&target);
        if mirror.is_none() {
            self.check_dead_letters(&source, &topics.iter().map(|it| it.name.as_str()).collect::<Vec<_>>()).await?;
        }
        let ends = if self.exit_at_end {
            ends::list(&source.admin(), &topics, IsolationLevel::ReadUncommitted).await?
        } else {
            Vec::new()
        };
        let instance = Instance::new(self, source, mirror, &target, needs, selector);
        instance.check_loop(&topics.iter().map(|it| it.name.as_str()).collect::<Vec<_>>()).await?;
        instance.check_group(&topics, &target).await?;
        Ok((instance, ends))
    }

    async fn other_cluster(&self) -> Result<Option<Client>, CommandError> {
        match (self.into_bootstrap.clone(), self.into_context.clone()) {
            (None, None) => Ok(None),
            (bootstrap, context) => {
                let flag = if context.is_some() { "--into-context" } else { "--into-bootstrap" };
                match Connection::second(bootstrap, context).connect_with(with_fresh_metadata).await {
                    Err(CommandError::Connect { error, .. }) => Err(RouteError::NoTargetCluster { error, flag }.into()),
                    connected => connected.map(Some),
                }
            }
        }
    }

    /// Runs rounds until the route ends or fails, and adds their records to `records`.
    async fn copy(
        &self,
        instance: &Instance<'_>,
        (router, sink): (&mut Router, &mut Sink),
        ends: &mut Vec<End>,
        records: &mut u64,
        interrupt: &Interrupt,
    ) -> Result<(), Failure> {
        instance.check_joined().await.map_err(|error| Failure::new(false, error))?;
        let (mut seen, mut idle_rounds) = (BTreeSet::new(), 0);
        let is_storing = Rc::clone(&router.is_storing);
        while !interrupt.is_asked() {
            let started = Instant::now();
            let round = tokio::select! {
                round = router.round(sink) => round,
                never = self.explain_wait(instance, &is_storing, interrupt.clone()) => match never {},
            };
            let count = round.map_err(|error| instance.failure(error, router, started.elapsed()))?;
            if count > 0 {
                instance.note_round(started.elapsed());
            }
            *records += count;
            let new = router.sent.keys().filter(|(topic, _)| seen.insert(Arc::clone(topic)));
            let new: Vec<_> = new.map(|(topic, _)| topic.as_str()).collect();
            // Two routes that start together see each other only now.
            instance.check_loop(&new).await.map_err(|error| Failure::new(false, error))?;
            if instance.mirror.is_none() {
                self.check_dead_letters(&instance.source, &new).await.map_err(|error| Failure::new(false, error))?;
            }
            if self.exit_at_end {
                for End { topic, partition, .. } in
                    ends::retain_pending(ends, &instance.source.admin(), &self.name).await
                {
                    note(format_args!("{topic}/{partition} was deleted before the route reached its end"));
                }
                let Some(End { topic, partition, .. }) = ends.first() else {
                    return instance.check_target().await.map(drop);
                };
                idle_rounds = if count == 0 { idle_rounds + 1 } else { 0 };
                if idle_rounds == SILENT_ROUNDS {
                    note(format_args!(
                        "waiting for the end of {topic}/{partition}; an open transaction or another member of the \
                         group may hold it back"
                    ));
                }
            }
        }
        if self.exit_at_end { Err(Failure::new(false, RouteError::Interrupted)) } else { Ok(()) }
    }

    /// Prints what a round waits for if it takes long, or delays a shutdown.
    async fn explain_wait(
        &self,
        instance: &Instance<'_>,
        is_storing: &Cell<bool>,
        mut interrupt: Interrupt,
    ) -> Infallible {
        let Self { name, into, .. } = self;
        let what = || match self
            .into_context
            .as_ref()
            .or(self.into_bootstrap.as_ref())
            .filter(|_| instance.mirror.is_some())
        {
            None => format!("waiting for topic {into} to store records, or for the group to commit"),
            Some(target) if is_storing.get() => {
                format!("waiting for the target's cluster {target} to store records in topic {into}")
            }
            Some(_) => {
                let source = self.connection.cluster().map_or_default(|cluster| cluster.addresses);
                format!("waiting for the source's cluster {source} to commit the offsets of group {name}")
            }
        };
        if timeout(SILENCE, interrupt.asked()).await.is_err() {
            note(format_args!("{}", what()));
            interrupt.asked().await;
        }
        sleep(RETRY_DELAY).await;
        interrupt.explain(what());
        std::future::pending().await
    }
}

fn with_fresh_metadata(client: ClientBuilder) -> ClientBuilder {
    client.metadata_age_max(METADATA_AGE_MAX)
}

/// Compiles a pattern as the coordinator of a group does.
fn whole_name(pattern: &str) -> Result<Regex, regex::Error> {
    Regex::new(pattern).and_then(|_| Regex::new(&format!("^(?:{pattern})$")))
}
