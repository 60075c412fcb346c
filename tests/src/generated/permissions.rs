//! `docs/reference/permissions.md`: the permission of every call, and the roles that are built in.

use std::fmt::Write as _;

use tidelog_grpc::calls::CALLS;
use tidelog_kafka::apis::{APIS, KafkaApi};
use tidelog_raft::metadata::security::built_in_roles;

use super::{cell, check};

const BEGINNING: &str = "\
# Permissions

Generated from the code by `just documents`. [Security](../operate/security.md#rules) explains rules.
The [methods of AMQP](amqp-compatibility.md#permissions) and the [calls of HTTP](http.md#permissions) have their own tables.

## Built-in roles

| Role | Allows |
|---|---|
";

const HTTP: &str = "
## HTTP

| Path | Needs |
|---|---|
| `/health/live`, `/health/ready`, `/login`, `/logout` | nothing |
| `/metrics` | `describe` on `cluster`, unless `metrics_open` is set |
| the console | a login; each page makes its calls as the user |
";

#[test]
fn the_list_of_permissions_is_current() {
    let mut text = BEGINNING.to_owned();
    for (name, role) in built_in_roles() {
        let rules: Vec<String> = role.rules.iter().map(|it| format!("`{} {}`", it.operation, it.resource)).collect();
        let _ = writeln!(text, "| `{name}` | {} |", rules.join(", "));
    }
    for calls in CALLS.chunk_by(|a, b| a.service == b.service) {
        let _ = writeln!(text, "\n## {}\n\n| Call | Needs |\n|---|---|", calls[0].service);
        for call in calls {
            let _ = writeln!(text, "| `{}` | {} |", call.method, cell(call.needs));
        }
    }
    text += "\n## Kafka\n\n| API | Versions | Needs |\n|---|---|---|\n";
    for KafkaApi { name, versions, needs, .. } in APIS {
        let _ = writeln!(text, "| `{name}` | {} to {} | {} |", versions.start(), versions.end(), cell(needs));
    }
    check("docs/reference/permissions.md", &(text + HTTP));
}
