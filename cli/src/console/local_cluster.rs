//! Fault injection in a cluster that `tidelog dev` has started on this machine.

use std::path::Path;

use maud::{Markup, html};

use super::components::form::{FieldError, Form, Refusal};
use super::components::table::{numbers, table, text};
use super::request::Parameters;
use crate::commands::dev::{DevCluster, DevNode, ProcessState};
use crate::terminal::listed;

/// The local cluster that a broker belongs to.
#[derive(Debug)]
pub(super) struct LocalCluster {
    cluster: DevCluster,
    /// The ID of the broker that serves this console. The console refuses to stop this broker, because that would stop
    /// the console too.
    own_id: u32,
}

impl LocalCluster {
    /// Finds the local cluster of a broker by its data directory; `None` if there is none.
    pub(super) fn around(own_id: u32, data_dir: &Path) -> Option<Self> {
        DevCluster::around(data_dir).map(|cluster| Self { cluster, own_id })
    }

    pub(super) fn section(&self, refusal: Option<&Refusal>) -> Markup {
        let state = &self.cluster.state;
        let columns = [numbers("Broker"), text("Process"), text("Sends nothing to"), text("Faults")];
        let choice = |name: &str, selected: u32| {
            html! {
                select name=(name) aria-label="Broker" {
                    @for node in &state.nodes { option selected[node.id == selected] { (node.id) } }
                }
            }
        };
        html! {
            section data-live id="local-cluster" {
                h2 { "Faults in this local cluster" }
                (Form::new("faults", refusal).problem())
                (table("Processes", &columns, state.nodes.iter().map(|node| self.row(node)), "There is none."))
                @if state.nodes.len() > 1 {
                    form.actions method="post" action="/brokers/cut" {
                        "The link between " (choice("node", 1)) " and " (choice("other", 2)) button { "Cut" }
                        button formaction="/brokers/heal" disabled[state.cuts.is_empty()] { "Heal all links" }
                    }
                }
            }
        }
    }

    fn row(&self, node: &DevNode) -> Vec<Markup> {
        let (id, state, process) = (node.id, &self.cluster.state, self.cluster.state_of(node));
        let verbs: &[(&str, &str)] = match process {
            ProcessState::Running => &[("kill", "Kill"), ("pause", "Pause"), ("restart", "Restart")],
            ProcessState::Paused => &[("resume", "Resume"), ("kill", "Kill")],
            ProcessState::Down => &[("restart", "Start")],
        };
        let cut_off = listed(state.cuts.iter().filter(|(from, _)| *from == id).map(|(_, to)| to));
        let others =
            state.nodes.iter().find(|node| node.id != id && self.cluster.state_of(node) == ProcessState::Running);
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
    pub(super) async fn change(mut self, verb: &str, fields: &Parameters) -> Result<String, FieldError> {
        let number = |name: &str| fields.get(name).and_then(|number| number.parse().ok()).unwrap_or_default();
        let (node, other) = (number("node"), number("other"));
        if node == self.own_id && ["kill", "pause", "restart"].contains(&verb) {
            let message = "this broker serves the page and cannot stop itself; use the console of another broker";
            return Err(FieldError::form(message));
        }
        let done = match verb {
            "kill" => self.cluster.kill(node).await,
            "pause" => self.cluster.pause(node).await,
            "resume" => self.cluster.resume(node).await,
            "restart" => self.cluster.restart(node).await,
            "cut" => self.cluster.cut(node, other, false).await,
            "heal" => self.cluster.heal().await,
            _ => return Err(FieldError::form(format!("there is no fault {verb:?}"))),
        };
        done.map_err(FieldError::form)?;
        Ok("/brokers".to_owned())
    }
}
