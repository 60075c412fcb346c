//! `tidelog route`: copies records from topics into a topic as they arrive. It is a consumer group and a producer.

mod instance;

use std::time::Duration;

use clap::Args;
use regex::Regex;
use serde_json::json;
use tidelog_client::{Admin, Client, Filter, IsolationLevel, Offset, OffsetSpec, TopicId};
use tidelog_records::route::{Router, Sink};

use self::instance::{Failure, Instance};
use crate::error::{CommandError, RouteError, UsageError};
use crate::flags::values;
use crate::options::{Options, Outcome};
use crate::ranges::topic_in_use;
use crate::session::{Connection, Interrupt, running};
use crate::terminal::{Counted, note};

/// The wait before the route joins its group again after a fault.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Copy records from topics into a topic as they arrive, or mirror them into another cluster.
///
/// Within a cluster, each record is copied exactly once, in transactions. Into another cluster, it is copied at least
/// once, and keeps its partition. Keys, values, headers and timestamps do not change.
///
/// The route is a consumer group: it resumes where it has stopped, several processes share its partitions, and
/// `tidelog group describe` shows its lag.
#[derive(Clone, Debug, Args)]
#[command(after_help = "Example:
  tidelog route large --from-pattern 'orders.*' --into large-orders \\
    --filter 'value.amount > 1000' --exit-at-end")]
pub(crate) struct Route {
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
    /// Exit when the route has passed all records that exist now.
    #[arg(long)]
    exit_at_end: bool,
    /// Lasting name of this process. After a crash, a process with the same name resumes at once, instead of after
    /// 10 s.
    #[arg(long, value_name = "NAME")]
    instance: Option<String>,
    #[command(flatten)]
    connection: Connection,
}

/// The topic, number and end offset of each source partition.
type Ends = Vec<(TopicId, u32, Option<Offset>)>;

impl Route {
    pub(crate) fn run(self, options: Options) -> Result<Outcome, CommandError> {
        running::run_in_order(move |interrupt| async move { self.route(options, interrupt).await })
    }

    async fn route(&self, options: Options, mut interrupt: Interrupt) -> Result<Outcome, CommandError> {
        let (instance, ends) = interrupt.cancels(RouteError::Interrupted, self.start()).await?;
        let mut records = 0;
        let ended = loop {
            let copied = async {
                let (mut router, mut sink) = instance.join().await?;
                let copied = self.copy(&instance, (&mut router, &mut sink), &ends, &mut records, &interrupt).await;
                instance::leave(router, sink).await;
                copied
            };
            match copied.await {
                Err(Failure { error, is_retriable: true }) if !interrupt.is_asked() => {
                    note(format_args!("route {} will retry: {error}", self.name));
                    tokio::time::sleep(RETRY_DELAY).await;
                }
                ended => break ended,
            }
        };
        instance.delete_own_id().await;
        ended.map_err(|failure| failure.error)?;
        options.print_line(
            format_args!("{} routed into topic {}", Counted(records, "record", "records"), self.into),
            || json!({ "type": "routed", "route": self.name, "records": records, "into": self.into }),
        )
    }

    /// Connects to the clusters, and checks the topics.
    async fn start(&self) -> Result<(Instance<'_>, Ends), CommandError> {
        let source = self.connection.connect().await?;
        let mirror = self.other_cluster().await?.filter(|target| target.cluster_id() != source.cluster_id());
        if mirror.is_none() && self.reads(&self.into) {
            return Err(UsageError::RouteLoop { topic: self.into.clone() }.into());
        }
        let admin = source.admin();
        for topic in &self.from {
            admin.describe_topic(topic).await?;
        }
        let mut topics = admin.list_topics(true).await?;
        topics.retain(|it| self.reads(it.name.as_str()) && (!it.internal || self.from.contains(&it.name.to_string())));
        if topics.is_empty() {
            note(format_args!("no topic matches --from-pattern yet"));
        }
        let partition_count = topics.iter().map(|topic| topic.partition_count).max();
        topic_in_use(mirror.as_ref().unwrap_or(&source), &self.into, partition_count).await?;
        let (mut ends, latest) = (Ends::new(), OffsetSpec::Latest(IsolationLevel::ReadUncommitted));
        for topic in topics.iter().filter(|_| self.exit_at_end) {
            for number in 0..topic.partition_count {
                ends.push((topic.id, number, admin.list_offset(topic.name.as_str(), number, latest).await?.offset));
            }
        }
        Ok((Instance::new(self, source, mirror), ends))
    }

    async fn other_cluster(&self) -> Result<Option<Client>, CommandError> {
        match (self.into_bootstrap.clone(), self.into_context.clone()) {
            (None, None) => Ok(None),
            (bootstrap, context) => Connection::second(bootstrap, context).connect().await.map(Some),
        }
    }

    fn reads(&self, topic: &str) -> bool {
        self.from.iter().any(|it| it == topic) || self.from_pattern.as_ref().is_some_and(|it| it.is_match(topic))
    }

    /// Runs rounds until the route ends or fails, and adds their records to `records`.
    async fn copy(
        &self,
        instance: &Instance<'_>,
        (router, sink): (&mut Router, &mut Sink),
        ends: &Ends,
        records: &mut u64,
        interrupt: &Interrupt,
    ) -> Result<(), Failure> {
        while !interrupt.is_asked() {
            *records += router.round(sink).await.map_err(|error| instance.failure(error, router))?;
            if self.exit_at_end && self.has_passed(&instance.source.admin(), ends).await {
                return Ok(());
            }
        }
        if self.exit_at_end { Err(Failure::new(false, RouteError::Interrupted)) } else { Ok(()) }
    }

    /// Checks whether the group is known to have committed all of `ends`.
    async fn has_passed(&self, admin: &Admin, ends: &Ends) -> bool {
        let Ok(group) = admin.describe_group(&self.name).await else { return false };
        ends.iter().all(|(topic_id, number, end)| {
            let found = group.partitions.iter().find(|it| it.topic_id == *topic_id && it.partition.get() == *number);
            found.and_then(|it| Some(it.committed.as_ref()?.offset)) >= *end
        })
    }
}

/// Compiles a pattern as the coordinator of a group does.
fn whole_name(pattern: &str) -> Result<Regex, regex::Error> {
    Regex::new(pattern).and_then(|_| Regex::new(&format!("^(?:{pattern})$")))
}
