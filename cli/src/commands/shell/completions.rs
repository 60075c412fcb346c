//! `tidelog completions`: shell completion of commands, flags, and the names of topics, groups and queues.

use std::ffi::OsStr;
use std::time::Duration;

use clap::{Arg, Args, Command};
use clap_complete::engine::{ArgValueCompleter, CompletionCandidate};
use clap_complete::env::{CompleteEnv, Shells};
use clap_complete::{Shell, generate};
use serde_json::json;
use tidelog_command::error::CommandError;
use tidelog_command::options::{Options, Outcome};
use tidelog_command::session::{Cluster, Connection};
use tidelog_records::RunError;
use tokio::runtime::Builder;
use tokio::time::timeout;

/// The environment variable that a shell's completion script sets to request completions.
const VARIABLE: &str = "TIDELOG_COMPLETE";

/// How long to wait for the names from the cluster. After that, only commands and flags are completed.
const NAMES_TIMEOUT: Duration = Duration::from_millis(700);

#[derive(Clone, Debug, Args)]
pub(crate) struct Completions {
    /// Shell to generate the script for.
    #[arg(value_enum)]
    shell: Shell,
}

impl Completions {
    pub(crate) fn run(&self, options: Options, mut program: Command) -> Result<Outcome, CommandError> {
        let mut script = Vec::new();
        if let Some(shell) = Shells::builtins().completer(&self.shell.to_string()) {
            let written = shell.write_registration(VARIABLE, "tidelog", "tidelog", "tidelog", &mut script);
            written.map_err(RunError::Output)?;
        } else {
            generate(self.shell, &mut program, "tidelog", &mut script);
        }
        let script = String::from_utf8_lossy(&script);
        options.print_line(script.trim_end(), || json!({ "type": "completions", "script": script }))
    }
}

/// If a shell's completion script started this process, prints the completions of `program` and exits. Otherwise does
/// nothing.
pub(crate) fn answer_shell(program: fn() -> Command) {
    CompleteEnv::with_factory(|| with_names(program())).var(VARIABLE).complete();
}

/// The kind of name that an argument takes.
#[derive(Clone, Copy, Debug)]
enum Named {
    Topic,
    Group,
    Queue,
}

/// Sets up shell completion for every argument that names a topic, group or queue. The names come from the cluster.
fn with_names(command: Command) -> Command {
    let complete = |argument: Arg| {
        let named = match argument.get_id().as_str() {
            "topic" | "topics" | "dead_letter_topic" => Named::Topic,
            "group" | "to_group" | "from_group" => Named::Group,
            "queue" => Named::Queue,
            _ => return argument,
        };
        argument.add(ArgValueCompleter::new(move |typed: &OsStr| candidates(named, typed)))
    };
    command.mut_args(complete).mut_subcommands(with_names)
}

fn candidates(named: Named, typed: &OsStr) -> Vec<CompletionCandidate> {
    let typed = typed.to_string_lossy();
    let names = names(named).unwrap_or_default();
    names.into_iter().filter(|name| name.starts_with(&*typed)).map(CompletionCandidate::new).collect()
}

/// Lists the names of one kind in the current cluster; `None` if the cluster does not answer in time.
fn names(named: Named) -> Option<Vec<String>> {
    let cluster = Cluster::in_use().ok()?;
    let trust = Connection::default().trust(&cluster).ok()?;
    let runtime = Builder::new_current_thread().enable_all().build().ok()?;
    let asked = async {
        let client = trust.client(cluster.addresses).retries_max(0).connect().await.ok()?;
        let admin = client.admin();
        Some(match named {
            Named::Topic => admin.list_topics(false).await.ok()?.iter().map(|topic| topic.name.to_string()).collect(),
            Named::Group => admin.list_groups().await.ok()?.into_iter().map(|group| group.group_id).collect(),
            Named::Queue => client.queues().await.ok()?.into_iter().map(|queue| queue.name).collect(),
        })
    };
    runtime.block_on(async { timeout(NAMES_TIMEOUT, asked).await.ok()? })
}
