//! Fault injection in a cluster that `tidelog dev` has started on this machine.

use std::net::SocketAddr;

use futures_util::future::BoxFuture;
use maud::{Html, html};
use tidelog_command::session::dev_cluster::ProcessState;
use tidelog_command::views::text::listed;

use super::components::form::{Form, Refusal};
use super::components::table::{numbers, table, text};
use super::request::{FieldError, Parameters};

/// A local cluster, as it was when a page was requested.
pub struct LocalCluster {
    /// All brokers of the cluster.
    pub brokers: Vec<LocalBroker>,
    /// The links that are cut: the first broker sends nothing to the second.
    pub cuts: Vec<(u32, u32)>,
    /// Injects or heals a fault.
    pub inject: Inject,
}

/// A function that injects a fault. Its error is a message for the user.
type Inject = Box<dyn FnOnce(Fault) -> BoxFuture<'static, Result<(), String>> + Send + Sync>;

/// A broker of a local cluster.
#[derive(Clone, Copy, Debug)]
pub struct LocalBroker {
    /// The ID of the broker.
    pub id: u32,
    /// The address of its console.
    pub http_address: SocketAddr,
    /// The state of its process.
    pub process: ProcessState,
}

/// A change to a local cluster. The numbers are IDs of brokers.
#[derive(Clone, Copy, Debug)]
pub enum Fault {
    /// Sends SIGKILL.
    Kill(u32),
    /// Sends SIGSTOP.
    Pause(u32),
    /// Sends SIGCONT.
    Resume(u32),
    /// Starts the broker again.
    Restart(u32),
    /// Cuts a link in both directions.
    Cut(u32, u32),
    /// Heals all links.
    Heal,
}

/// The section of a page that shows and injects faults.
pub(super) struct Faults {
    pub(super) cluster: LocalCluster,
    /// The ID of the broker that serves this console. The console refuses to stop this broker, because that would stop
    /// the console too.
    pub(super) own_id: u32,
}

impl Faults {
    pub(super) fn section(&self, refusal: Option<&Refusal>) -> Html {
        let state = &self.cluster;
        let columns = [numbers("Broker"), text("Process"), text("Sends nothing to"), text("Faults")];
        let choice = |name: &str, selected: u32| {
            html! {
                select name=(name) aria-label="Broker" {
                    @for node in &state.brokers { option selected[node.id == selected] { (node.id) } }
                }
            }
        };
        html! {
            section data-live id="local-cluster" {
                h2 { "Faults in this local cluster" }
                (Form::new("faults", refusal).problem())
                (table("Processes", &columns, state.brokers.iter().map(|node| self.row(node)), "There is none."))
                @if state.brokers.len() > 1 {
                    form.actions method="post" action="/brokers/cut" {
                        "The link between " (choice("node", 1)) " and " (choice("other", 2)) button { "Cut" }
                        button formaction="/brokers/heal" disabled[state.cuts.is_empty()] { "Heal all links" }
                    }
                }
            }
        }
    }

    fn row(&self, node: &LocalBroker) -> Vec<Html> {
        let (id, state, process) = (node.id, &self.cluster, node.process);
        let verbs: &[(&str, &str)] = match process {
            ProcessState::Running => &[("kill", "Kill"), ("pause", "Pause"), ("restart", "Restart")],
            ProcessState::Paused => &[("resume", "Resume"), ("kill", "Kill")],
            ProcessState::Down => &[("restart", "Start")],
        };
        let cut_off = listed(state.cuts.iter().filter(|(from, _)| *from == id).map(|(_, to)| to));
        let others = state.brokers.iter().find(|node| node.id != id && node.process == ProcessState::Running);
        vec![
            html! { (id) },
            html! { span.problem[process != ProcessState::Running] { (process.name()) } },
            html! { (cut_off) },
            html! {
                @if id != self.own_id {
                    form.actions method="post" {
                        input type="hidden" name="node" value=(id);
                        @for (verb, text) in verbs { button formaction={ "/brokers/" (verb) } { (text) } }
                    }
                } @else if let Some(other) = others {
                    "serves this page; "
                    a href={ "http://" (other.http_address) "/brokers" } { "broker " (other.id) }
                    " can stop it"
                } @else {
                    "serves this page"
                }
            },
        ]
    }

    /// Injects or heals a fault, and returns the URL of the page that shows the result.
    pub(super) async fn change(self, verb: &str, fields: &Parameters) -> Result<String, FieldError> {
        let number = |name: &str| fields.get(name).and_then(|number| number.parse().ok()).unwrap_or_default();
        let (node, other) = (number("node"), number("other"));
        if node == self.own_id && ["kill", "pause", "restart"].contains(&verb) {
            let message = "this broker serves the page and cannot stop itself; use the console of another broker";
            return Err(FieldError::form(message));
        }
        let fault = match verb {
            "kill" => Fault::Kill(node),
            "pause" => Fault::Pause(node),
            "resume" => Fault::Resume(node),
            "restart" => Fault::Restart(node),
            "cut" => Fault::Cut(node, other),
            "heal" => Fault::Heal,
            _ => return Err(FieldError::form(format!("there is no fault {verb:?}"))),
        };
        (self.cluster.inject)(fault).await.map_err(FieldError::form)?;
        Ok("/brokers".to_owned())
    }
}
