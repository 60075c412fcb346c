//! `docs/reference/configs.md`: every config of brokers and topics.

use std::fmt::Write as _;

use tidelog_raft::metadata::{QUEUE_CONFIGS, TopicConfigKey};
use tidelog_server::config::BrokerConfigKey;

use super::{cell, check};

const BEGINNING: &str = "\
# Configs

Generated from the code by `just documents`. `tidelog config print-default` prints a file with all defaults, and
`tidelog config check --config FILE` checks a file.

## Broker configs

A broker reads the file of `tidelog serve --config FILE`, then environment variables (`TIDELOG_NODE_ID` for `node_id`), then
flags. Later sources override earlier ones. Unknown keys are errors.

| Key | Default | Values | What it does |
|---|---|---|---|
";

const TOPICS: &str = "
## Topic configs

`tidelog topic create T -c KEY=VALUE` and `tidelog topic alter T -c KEY=VALUE` set them for one topic. `tidelog cluster config set`
sets the [defaults of all topics](../operate/retention.md#defaults-for-the-cluster), and overrides the section `[topic]` of the brokers' files.

| Key | Default | Values | What it does |
|---|---|---|---|
";

const QUEUES: &str = "
## Queue configs

`tidelog queue create Q -c KEY=VALUE` and `tidelog queue alter Q -c KEY=VALUE` set them for one [queue](../develop/queues.md).

| Key | Default | Values | What it does |
|---|---|---|---|
";

#[test]
fn configs_are_documented() {
    let mut text = BEGINNING.to_owned();
    let values =
        |kind: String, unit: Option<&str>| cell(&unit.map_or(kind.clone(), |unit| format!("{kind}; in {unit}")));
    for key in BrokerConfigKey::ALL {
        let default = key.default_value().map_or_else(String::new, |value| format!("`{value}`"));
        let values = values(key.kind().to_string(), key.unit());
        writeln!(text, "| `{key}` | {default} | {values} | {} |", key.description())
            .expect("writing to a string never fails");
    }
    text.push_str(TOPICS);
    for key in TopicConfigKey::ALL {
        let values = values(key.kind().to_string(), key.unit());
        writeln!(text, "| `{key}` | `{}` | {values} | {} |", key.default_value(), key.description())
            .expect("writing to a string never fails");
    }
    text.push_str(QUEUES);
    for key in QUEUE_CONFIGS {
        let values = values(key.kind.to_string(), key.unit);
        writeln!(text, "| `{}` | `{}` | {values} | {} |", key.name, key.default, key.description)
            .expect("writing to a string never fails");
    }
    check("docs/reference/configs.md", &text);
}
