//! The roles that every cluster has.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use tidelog_proto::security::{Effect, Name, Rule};

use super::Role;

/// Each role with the operations and resources that it allows.
const ROLES: [(&str, &str); 5] = [
    ("admin", "all topic:*, all topic:__*, all group:*, all transaction:*, all cluster, all security"),
    (
        "monitor",
        "describe topic:*, describe-configs topic:*, describe group:*, describe transaction:*, describe cluster, \
         describe-configs cluster",
    ),
    ("operator", "describe topic:*, describe-configs topic:*, describe group:*, describe transaction:*, all cluster"),
    ("reader", "read topic:*, read group:*"),
    ("writer", "write topic:*"),
];

/// Returns the roles that are built in.
///
/// # Panics
/// Never: a test reads the table.
#[must_use]
pub fn built_in_roles() -> &'static BTreeMap<Name, Role> {
    static PARSED: LazyLock<BTreeMap<Name, Role>> = LazyLock::new(|| {
        let rule = |text: &str| {
            let (operation, resource) = text.split_once(' ')?;
            Some(Rule { effect: Effect::Allow, resource: resource.parse().ok()?, operation: operation.parse().ok()? })
        };
        let role =
            |rules: &str| Role { rules: rules.split(", ").map(|text| rule(text).expect("it is a rule")).collect() };
        ROLES.map(|(text, rules)| (name(text), role(rules))).into()
    });
    &PARSED
}

/// Returns the name of the role that allows everything, which is also the name of a new cluster's first user.
#[must_use]
pub fn admin() -> Name {
    name("admin")
}

/// Returns the name of the role that allows describing everything but users.
#[must_use]
pub fn monitor() -> Name {
    name("monitor")
}

fn name(text: &str) -> Name {
    Name::new(text).expect("it is a name")
}
