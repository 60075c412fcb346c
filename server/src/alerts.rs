//! Alerts that the broker itself raises.
//!
//! - `rules`: checks the broker periodically and returns findings (`finding`)
//! - `alert_book`: decides when a finding fires an alert, and when the alert resolves
//! - `webhook`: delivers these changes

mod alert_book;
pub(crate) mod rules;
mod webhook;

pub(crate) use alert_book::{Alert, AlertBook, AlertChange};
pub(crate) use webhook::{CHANGES_WAITING_MAX, Webhook};

use std::fmt;
use std::sync::Weak;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use tidelog_broker::gauges::gauge;
use tidelog_broker::replicas::Node;

pub use tidelog_broker::config::{WebhookError, WebhookUrl};

/// Counts the alerts of a broker at each scrape.
#[derive(Debug)]
pub(crate) struct AlertGauges(pub(crate) Weak<Node>);

impl Collector for AlertGauges {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let Some(node) = self.0.upgrade() else { return Ok(()) };
        let alerts = AlertBook::of(&node);
        gauge(&mut encoder, "alerts_firing", "Firing alerts of this broker", alerts.firing().count() as u64)?;
        let more = "Problems without an alert of their own, as their rule already has 100 alerts";
        gauge(&mut encoder, "alerts_left_out", more, alerts.left_out() as u64)
    }
}
