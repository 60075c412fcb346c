//! `tidelog amqp import` and `export`.

use std::collections::BTreeSet;
use std::path::PathBuf;

use clap::Args;
use serde_json::json;
use tidelog_amqp::listing::definitions::{File, Finding, NativeState, Plan};
use tidelog_client::{AdminError, Client};
use tidelog_command::error::{AmqpError, CommandError};
use tidelog_command::options::{Options, Outcome};
use tidelog_command::session::Connection;
use tidelog_command::terminal::{Output, note, printable};
use tidelog_command::topic_configs::settings;
use tidelog_command::views::amqp::listing;
use tidelog_proto::text::Counted;
use tidelog_records::input::read_document;

use super::management::Management;

/// The most values of a file: enough for 100,000 queues with two bindings each.
const VALUES_MAX: usize = 2_000_000;

/// The kinds of objects, in the singular and the plural.
const KINDS: [[&str; 2]; 5] = [
    ["virtual host", "virtual hosts"],
    ["exchange", "exchanges"],
    ["queue", "queues"],
    ["binding", "bindings"],
    ["policy", "policies"],
];

#[derive(Clone, Debug, Args)]
pub struct Import {
    /// File from `rabbitmqctl export_definitions`, RabbitMQ's web page or `tidelog amqp export`; - for standard input.
    file: PathBuf,
    /// List all that will not work, and change nothing. The exit code is 1 if a part is not supported.
    #[arg(long)]
    dry_run: bool,
    /// Import the rest if parts are not supported. A policy then loses only its unsupported keys. The command still
    /// refuses if a policy could drop messages as a result.
    #[arg(long)]
    skip_unsupported: bool,
    /// Let policies also apply to the file's queues that a restore or a mirror has created. After a promotion,
    /// exchanges and dead letters wait until such an import has ended.
    #[arg(long)]
    restored: bool,
    /// End that wait even for promoted queues that neither the file nor a program has declared. They get no messages
    /// of exchanges.
    #[arg(long, requires = "restored")]
    skip_unbound: bool,
    /// Complete an interrupted import with this file instead of its own. It must give the held dead letters a route.
    #[arg(long)]
    replace_incomplete: bool,
    /// Virtual host for the objects that name none, as in the export of a single virtual host.
    #[arg(long, value_name = "NAME")]
    vhost: Option<String>,
    #[command(flatten)]
    connection: Connection,
}

#[derive(Clone, Debug, Args)]
pub struct Export {
    /// Export only this virtual host.
    #[arg(long, value_name = "NAME")]
    vhost: Option<String>,
    #[command(flatten)]
    connection: Connection,
}

impl Import {
    pub(super) async fn run(&self, options: Options) -> Result<Outcome, CommandError> {
        let refused = |problem: String| AmqpError::Definitions { path: self.file.clone(), problem };
        let file = File::parse(&read_document(&self.file, VALUES_MAX)?).map_err(|error| refused(error.to_string()))?;
        if self.vhost.is_some() && file.names_virtual_hosts() {
            return Err(refused("it names its virtual hosts itself, so --vhost cannot choose one".to_owned()).into());
        }
        let client = self.connection.connect().await?;
        let listing = listing(&client).await?;
        let mut native = native_state(&client, self.restored).await?;
        native.replaces_incomplete = self.replace_incomplete;
        native.skips_unbound = self.skip_unbound;
        add_mirrors(&client, &mut native).await?;
        let plan = listing.plan(&file, self.vhost.as_deref(), &native);
        options.print(|output| plan.findings.iter().try_for_each(|finding| write_finding(output, finding)))?;
        if !plan.obstacles.is_empty() {
            return Err(refused(printable(&plan.obstacles.join("; "))).into());
        }
        let unsupported = plan.findings.iter().filter(|finding| finding.is_unsupported).count() as u64;
        if unsupported > 0 && !self.skip_unsupported {
            let parts = Counted(unsupported, "part is", "parts are");
            return Err(refused(format!("{parts} not supported (--skip-unsupported imports the rest)")).into());
        }
        let waits = if self.dry_run { Vec::new() } else { self.run_steps(&plan).await? };
        let outcome = self.summarize(&plan, unsupported, options)?;
        if !waits.is_empty() {
            let unbound = AmqpError::Unbound { reasons: printable(&waits.join("; ")) };
            if self.restored {
                return Err(unbound.into());
            }
            note(format_args!("{unbound}"));
        }
        Ok(outcome)
    }

    /// Returns why virtual hosts still wait for the bindings of promoted queues.
    async fn run_steps(&self, plan: &Plan) -> Result<Vec<String>, CommandError> {
        let mut management = Management::connect(&self.connection).await?;
        let mut waits = Vec::new();
        for step in &plan.steps {
            let stopped = |error| AmqpError::Stopped { place: step.place.clone(), error: Box::new(error) };
            let answer = management.call(step.guarded_request()).await.map_err(stopped)?;
            let reasons = answer["still_waiting"].as_array().into_iter().flatten().filter_map(|it| it.as_str());
            waits.extend(reasons.map(|reason| format!("in {}, {reason}", step.place)));
        }
        Ok(waits)
    }

    fn summarize(&self, plan: &Plan, skipped: u64, options: Options) -> Result<Outcome, CommandError> {
        let unchanged = plan.unchanged;
        let mut object =
            json!({ "type": "import", "dry_run": self.dry_run, "unchanged": unchanged, "skipped": skipped });
        let mut counts = Vec::new();
        for [singular, plural] in KINDS {
            let count: u64 = plan.steps.iter().filter(|step| step.kind == plural).map(|step| step.count).sum();
            object[plural.replace(' ', "_")] = json!(count);
            counts.push(Counted(count, singular, plural).to_string());
        }
        let verb = if self.dry_run { "would import" } else { "imported" };
        options.print_line(format!("{verb} {}; {unchanged} unchanged, {skipped} skipped", counts.join(", ")), || object)
    }
}

impl Export {
    pub(super) async fn run(&self, options: Options) -> Result<Outcome, CommandError> {
        let mut definitions = listing(&self.connection.connect().await?).await?.definitions(self.vhost.as_deref());
        if let Some(name) = self.vhost.as_ref().filter(|_| definitions["vhosts"] == json!([])) {
            let reason = format!("there is no virtual host {name}; to see them all, run: tidelog amqp list");
            return Err(AmqpError::Refused { reason }.into());
        }
        let text = format!("{definitions:#}");
        definitions["type"] = json!("definitions");
        options.print_line(text, || definitions)
    }
}

pub async fn native_state(client: &Client, is_restored: bool) -> Result<NativeState, AdminError> {
    let admin = client.admin();
    let topics: BTreeSet<_> = admin.list_topics(true).await?.iter().map(|topic| topic.name.to_string()).collect();
    let queues = client.queues().await.map_err(AdminError::Call)?.into_iter().map(|queue| queue.name).collect();
    let without_queue: Vec<&str> = topics.difference(&queues).map(String::as_str).collect();
    // The broker still refuses a compacted topic that cannot be described now.
    let described = admin.describe_topics(&without_queue).await.into_iter().flatten();
    let compacted = described.filter(|topic| settings(topic).is_some_and(|it| it.cleanup_policy.compacts()));
    Ok(NativeState {
        is_restored,
        has_promoted_topics: false,
        resting_queues: BTreeSet::new(),
        skips_unbound: false,
        replaces_incomplete: false,
        compacted_topics: compacted.map(|topic| topic.name.to_string()).collect(),
        topics,
        queues,
        groups: admin.list_groups().await?.into_iter().map(|group| group.group_id).collect(),
    })
}

async fn add_mirrors(client: &Client, native: &mut NativeState) -> Result<(), AdminError> {
    let admin = client.admin();
    for mirror in admin.list_mirrors().await? {
        native.has_promoted_topics |= mirror.topics.iter().any(|topic| topic.is_promoted);
        // If the user may not describe the mirror, the broker still refuses a resting queue.
        let resting = admin.describe_mirror(&mirror.name).await.into_iter().flat_map(|it| it.queues);
        native.resting_queues.extend(resting.map(|queue| queue.name));
    }
    Ok(())
}

fn write_finding(output: &mut Output, finding: &Finding) -> Result<(), CommandError> {
    let Finding { place, is_unsupported, text } = finding;
    let kind = if *is_unsupported { "unsupported" } else { "note" };
    output.line(
        printable(&format!("{kind}: {place}: {text}")),
        || json!({ "type": kind, "place": place, "message": text }),
    )
}
