//! What `tidelog dev` prints about its cluster.

use std::env;
use std::io::{self, IsTerminal as _};
use std::path::Path;

use serde_json::json;
use tidelog_broker::config::TlsMode;
use tidelog_command::error::CommandError;
use tidelog_command::options::Outcome;
use tidelog_command::session::dev_cluster::settings::ConfigFile;
use tidelog_command::session::dev_cluster::variables::{self, ShellVariables};
use tidelog_command::session::dev_cluster::{DevNode, DevState, secrets};
use tidelog_command::session::{ChosenBy, Connection};
use tidelog_command::terminal::{Output, Table, listed, note, or_dash};

use super::majority::lost_majority;
use super::survey::{self, BrokerState, Survey};

const FIRST_STEPS: &str = "  tidelog topic create events -p 6
  echo hello | tidelog produce events
  tidelog consume events -o start
  tidelog dev kill 1";

/// Prints the result of `tidelog dev up`. A broker that is not ready is a failure, unless the user has cut links.
pub(super) async fn up(state: &DevState, output: &mut Output) -> Result<Outcome, CommandError> {
    let survey = Survey::take(state).await;
    for (node, broker) in state.nodes.iter().zip(&survey.brokers) {
        let id = node.id;
        let serves = match broker.state {
            BrokerState::Up => "serves".to_owned(),
            other => format!("is not ready ({})", other.name()),
        };
        output.line(
            format!("broker {id} {serves} at {}, its console at {}", node.address, console(state, node)),
            || {
                json!({
                    "type": "broker",
                    "node": id,
                    "state": broker.state.name(),
                    "address": node.address.to_string(),
                    "http_address": node.http_address.to_string(),
                })
            },
        )?;
    }

    let data_dir = state.data_dir.display().to_string();
    let is_ready = survey.brokers.iter().all(|broker| broker.state == BrokerState::Up);
    let summary = format!("the cluster is {}, data and logs in {data_dir}", if is_ready { "up" } else { "partly up" });
    let advice = other_cluster(&state.bootstrap().unwrap_or_default())?;
    let is_secure = state.settings().is_secure;
    let text = match &advice {
        Some(advice) => format!("{summary}\n{advice}"),
        None if is_secure || !is_ready => format!("{summary}; commands connect to it by default"),
        None => format!("{summary}; commands connect to it by default:\n{FIRST_STEPS}"),
    };
    let mut object =
        json!({ "type": "dev", "event": "up", "data_dir": data_dir, "ready": is_ready, "in_use": advice.is_none() });
    if let Some(advice) = advice {
        object["warning"] = advice.into();
    }
    output.line(text, || object)?;

    if is_secure {
        how_to_log_in(state, output)?;
    }
    if !state.cuts.is_empty() {
        let text = "warning: some network links are cut; to restore them, run: tidelog dev heal";
        output.line(text, || json!({ "type": "dev", "event": "links_cut", "warning": text }))?;
    }
    let flags = state.settings().as_flags();
    if !flags.is_empty() && io::stderr().is_terminal() {
        note(format!("the cluster remembers these settings: {}", flags.join(" ")));
    }
    warn_of_lost_majority(state, &survey, output)?;
    Ok(if is_ready || !state.cuts.is_empty() { Outcome::Done } else { Outcome::NotHealthy })
}

/// Prints the table of `tidelog dev status`, and the settings.
pub(super) async fn status(state: &DevState, output: &mut Output) -> Result<(), CommandError> {
    let survey = Survey::take(state).await;
    let mut table = Table::new(&["NODE", "STATE", "ADDRESS", "PID", "LEADS", "REPLICAS", "CUT OFF FROM", "CONSOLE"]);
    for (node, broker) in state.nodes.iter().zip(&survey.brokers) {
        let pid = node.process.filter(|process| process.is_alive()).map(|process| process.pid);
        let cuts: Vec<u32> = state.cuts.iter().filter(|(from, _)| *from == node.id).map(|(_, to)| *to).collect();
        let leads = broker.status.as_ref().map(|status| status.leader_count);
        let replicas = broker.status.as_ref().map(|status| status.replica_count);
        table.row(
            [
                node.id.to_string(),
                broker.state.name().to_owned(),
                node.address.to_string(),
                or_dash(pid),
                or_dash(leads),
                or_dash(replicas),
                or_dash(cuts.iter().map(u32::to_string).reduce(|all, next| format!("{all},{next}"))),
                console(state, node),
            ],
            json!({
                "type": "broker",
                "node": node.id,
                "state": broker.state.name(),
                "address": node.address.to_string(),
                "http_address": node.http_address.to_string(),
                "pid": pid,
                "leads": leads,
                "replicas": replicas,
                "cut_off_from": cuts,
            }),
        );
    }
    table.write(output)?;

    // Scripts read each line of the JSON output as a broker, so the rest is for text only.
    let settings = state.settings();
    let flags = settings.as_flags();
    if !flags.is_empty() {
        output.heading(format!("settings: {}", flags.join(" ")))?;
    }
    let differs =
        |node: &&DevNode| state.settings.is_some() && node.checksum.is_some_and(|it| it != settings.checksum());
    for node in state.running().filter(differs) {
        output.heading(format!("broker {} runs with other configs; to undo that, run: tidelog dev up", node.id))?;
    }
    if survey.brokers.iter().any(|broker| broker.needs_login) {
        output.heading("to see the leaders, replicas and members, run: tidelog login")?;
    }
    if state.running().next().is_none() {
        output.heading("the cluster is down; to start it, run: tidelog dev up")
    } else {
        majority_warning(state, &survey).map_or(Ok(()), |warning| output.heading(warning))
    }
}

/// Prints a warning if the cluster cannot accept records because too few brokers are up and connected.
pub(super) fn warn_of_lost_majority(
    state: &DevState,
    survey: &Survey,
    output: &mut Output,
) -> Result<(), CommandError> {
    let Some(text) = majority_warning(state, survey) else { return Ok(()) };
    output.line(&text, || json!({ "type": "dev", "event": "majority_lost", "warning": text }))
}

/// Says where a restart leaves a broker with other configs than the rest, or than the config file has now.
pub(super) fn note_unapplied_settings(state: &DevState) {
    let Some(settings) = &state.settings else { return };
    let mut differing = ShellVariables::read().configs;
    differing.retain(|name, value| settings.variables.get(name) != Some(value));
    let mut differing: Vec<String> = differing.into_keys().collect();
    let of_shell = env::var_os(variables::CONFIG_FILE).and_then(|path| ConfigFile::read(Path::new(&path)).ok());
    if of_shell.is_some_and(|file| Some(&file.path) != settings.config_file.as_ref().map(|known| &known.path)) {
        differing.push(variables::CONFIG_FILE.to_owned());
    }
    if !differing.is_empty() {
        note(format!("only this broker gets {}; to configure all brokers, run: tidelog dev up", listed(differing)));
    }
    if let Some(file) = &settings.config_file
        && ConfigFile::read(&file.path).is_ok_and(|now| now != *file)
    {
        note(format!("{} has changed; to apply it to all brokers, run: tidelog dev up", file.path.display()));
    }
}

fn majority_warning(state: &DevState, survey: &Survey) -> Option<String> {
    // After a recovery, fewer brokers make a majority than `state` suggests.
    if state.nodes.len() > 2 && survey.has_leader() && survey.voter_count() == 1 {
        return None;
    }
    lost_majority(state, &survey.members(), |id| survey::is_running(state, id))
}

fn console(state: &DevState, node: &DevNode) -> String {
    let requires_tls = state.config().is_some_and(|config| config.tls == TlsMode::Required);
    format!("{}://{}/", if requires_tls { "https" } else { "http" }, node.http_address)
}

/// Prints how commands, the console and programs connect to a cluster with `--secure`.
fn how_to_log_in(state: &DevState, output: &mut Output) -> Result<(), CommandError> {
    let config = state.settings().setup(&state.data_dir)?.config;
    let password = state.password_file();
    let token = secrets::token_path(&state.data_dir);
    let has_own_ca = config.tls != TlsMode::Off && config.tls_cert_file.is_none();
    let ca = has_own_ca.then(|| secrets::ca_path(&state.data_dir));
    let tls = ca.as_ref().map_or_default(|ca| format!("\n      .tls(Tls::with_ca_file({ca:?})?)"));
    let text = format!(
        "it requires a login; the user admin has the same password for commands and the console:
  {login}
a Rust program connects with the token of admin{feature}:
  Client::builder({bootstrap:?}){tls}
      .credentials(Credentials::token_file({token:?}))
      .connect().await?",
        login = state.login_command(),
        feature = if has_own_ca { ", and with the crate feature tls" } else { "" },
        bootstrap = state.bootstrap().unwrap_or_default(),
    );
    output.line(text, || {
        json!({ "type": "dev_login", "user": "admin", "password_file": password, "token_file": token, "ca_file": ca })
    })
}

/// Returns a warning if commands would not connect to the local cluster at `bootstrap`. The warning gives the reason,
/// and says how to switch.
fn other_cluster(bootstrap: &str) -> Result<Option<String>, CommandError> {
    let chosen_by = Connection::default().chosen_by()?;
    // A context that does not exist has no addresses.
    let addresses = chosen_by.addresses().unwrap_or_default();
    let is_other = chosen_by.overrides_local_cluster(&addresses)?.is_some();
    Ok(is_other.then(|| match &chosen_by {
        ChosenBy::ContextInUse(name) => format!(
            "commands do not use this cluster, since the current context is {name} ({addresses}); to change that:
  tidelog context add dev {bootstrap}
  tidelog context use dev"
        ),
        chosen_by => format!(
            "commands do not use this cluster, since {variable} is {}; unset {variable}, or add --bootstrap {bootstrap}",
            chosen_by.context().unwrap_or(&addresses),
            variable = chosen_by.name(),
        ),
    }))
}
