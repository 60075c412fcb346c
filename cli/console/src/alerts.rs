//! The page of active alerts.

use std::time::Duration;

use maud::{Html, html};
use tidelog_client::Client;
use tidelog_command::views::brokers::{Brokers, is_queue_rule};
use tokio::time::timeout;

use super::components::table::{Column, numbers, stacked, text, times};
use super::components::time::moment_seconds;
use super::request::encoded;
use super::view::{ANSWER_TIMEOUT, Shown, View};

/// How long to wait for brokers when fetching the alert count for the navigation bar.
const COUNT_TIMEOUT: Duration = Duration::from_millis(500);

const COLUMNS: [Column; 4] = [text("What is wrong"), text("Alert"), times("Since"), numbers("Broker")];

/// Counts the active alerts. Leaves out brokers that do not answer within [`COUNT_TIMEOUT`].
pub(super) async fn count(client: &Client) -> usize {
    let admin = client.admin();
    let asked = timeout(COUNT_TIMEOUT, Brokers::ask(&admin, COUNT_TIMEOUT / 2)).await;
    asked.ok().and_then(Result::ok).map_or(0, |brokers| of(&brokers).count + of(&brokers).left_out as usize)
}

pub(super) async fn show(view: View<'_>) -> Shown {
    let brokers = Brokers::ask(&view.client.admin(), ANSWER_TIMEOUT).await?;
    Ok(html! {
        section data-live id="alerts" {
            h1 { "Alerts" }
            (of(&brokers).list("There are none."))
            p.hint { "The broker configs that start with " code { "alert_" } " set the thresholds." }
        }
    })
}

/// The active alerts of all brokers.
pub(super) struct Alerts {
    rows: Vec<Vec<Html>>,
    pub(super) count: usize,
    /// The number of alerts that brokers left out of their reports.
    left_out: u32,
    /// Brokers that do not answer.
    silent: Vec<String>,
}

/// Collects the alerts of all brokers.
pub(super) fn of(brokers: &Brokers) -> Alerts {
    let mut alerts = Alerts { rows: Vec::new(), count: 0, left_out: 0, silent: Vec::new() };
    for (broker, status) in brokers.all() {
        let Some(status) = status else {
            alerts.silent.push(broker.id.to_string());
            continue;
        };
        alerts.count += status.alerts.len();
        alerts.left_out += status.alerts_left_out;
        alerts.rows.extend(status.alerts.iter().map(|alert| {
            vec![
                html! { a href=(address(&alert.rule, alert.group_id.as_deref())) { (alert.message) } },
                html! { (alert.rule) },
                moment_seconds(alert.since_ms),
                html! { (broker.id) },
            ]
        }));
    }
    alerts
}

/// Returns the URL that an alert links to: the page of the affected group, queue or other resource.
fn address(rule: &str, group_id: Option<&str>) -> String {
    match group_id.map(encoded) {
        Some(queue) if rule == "queue-dead-letters" => format!("/queues/{queue}/dlq"),
        Some(queue) if is_queue_rule(rule) => format!("/queues/{queue}"),
        Some(group) => format!("/groups/{group}"),
        None => "/brokers".to_owned(),
    }
}

impl Alerts {
    /// Lists the alerts, or shows `when_empty` if there are none.
    pub(super) fn list(&self, when_empty: &str) -> Html {
        html! {
            @for broker in &self.silent { p.problem { "Broker " (broker) " does not answer: its alerts are missing." } }
            @if !self.rows.is_empty() || !when_empty.is_empty() {
                (stacked("Alerts", &COLUMNS, &self.rows, when_empty))
            }
            @if self.left_out > 0 { p.hint { "And " (self.left_out) " more." } }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::address;

    #[test]
    fn an_alert_links_to_its_queue_group_or_broker() {
        assert_eq!(address("queue-dead-letters", Some("emails")), "/queues/emails/dlq");
        assert_eq!(address("queue-dead-letters-stuck", Some("emails")), "/queues/emails");
        assert_eq!(address("group-lag", Some("queue-a/b")), "/groups/queue-a%2Fb");
        assert_eq!(address("disk-space", None), "/brokers");
    }
}
