//! Alerts that the broker itself raises.
//!
//! - `rules`: checks the broker periodically and returns findings (`finding`)
//! - `webhook`: delivers the alerts that fire or resolve

mod limits;
pub(crate) mod rules;
mod webhook;

use std::fmt;
use std::sync::Weak;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use tidelog_broker::gauges::gauge;
use tidelog_broker::replicas::Node;

pub(crate) use webhook::{CHANGES_WAITING_MAX, Webhook};

/// Counts the alerts of a broker at each scrape.
#[derive(Debug)]
pub(crate) struct AlertGauges(pub(crate) Weak<Node>);

impl Collector for AlertGauges {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let Some(node) = self.0.upgrade() else { return Ok(()) };
        let alerts = node.alerts.lock();
        gauge(&mut encoder, "alerts_firing", "Firing alerts of this broker", alerts.firing().count() as u64)?;
        let more = "Problems without an alert of their own, as their rule already has 100 alerts";
        gauge(&mut encoder, "alerts_left_out", more, alerts.left_out() as u64)
    }
}
