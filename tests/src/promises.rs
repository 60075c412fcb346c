//! Checks that the configs, metrics and network API of the last release still exist.
//!
//! This test looks for the released names in the generated documents, which other tests keep in sync with the code.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use tidelog_raft::metadata::TopicConfigKey;
use tidelog_server::config::{BrokerConfigKey, Settings};

#[path = "../compat/promised.rs"]
mod promised;

fn document(path: &str) -> String {
    fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path)).expect("it is in the source tree")
}

#[test]
fn every_config_that_was_released_can_be_set() {
    let found = BrokerConfigKey::ALL.iter().map(ToString::to_string);
    let found = found.chain(TopicConfigKey::ALL.iter().map(|key| format!("topic.{key}"))).collect();
    promised::check("config", &found, |key| Settings::default().set_flag(key, "").is_ok());
}

#[test]
fn every_metric_that_was_released_is_exported() {
    let text = document("docs/reference/metrics.md");
    let (metrics, _) = text.split_once("## Removals").expect("the table of removals follows the metrics");
    let mut found = BTreeSet::new();
    for row in metrics.lines().filter(|line| line.starts_with("| `")) {
        let cells: Vec<&str> = row.split('|').map(|cell| cell.trim().trim_matches('`')).collect();
        found.insert(format!("{} {}", cells[1], cells[2]));
        let labels = cells[3].split(", ").map(|label| label.trim_matches('`')).filter(|label| !label.is_empty());
        found.extend(labels.map(|label| format!("{} {{{label}}}", cells[1])));
    }
    promised::check("metric", &found, |_| false);
}

#[test]
fn every_call_and_field_that_was_released_is_in_the_network_api() {
    let text = document("proto/tidelog/v1/listing.txt");
    let (mut found, mut holder) = (BTreeSet::new(), "");
    for line in text.lines() {
        match line.len() - line.trim_start().len() {
            0 => holder = "",
            2 => {
                holder = line.trim();
                found.insert(holder.to_owned());
            }
            _ => _ = found.insert(format!("{holder}: {}", line.trim())),
        }
    }
    promised::check("api", &found, |_| false);
}
