//! Environment variables that set configs, and unrelated variables that also start with `TIDELOG_`.

use std::fmt;

/// The prefix of the broker's environment variables.
pub(super) const PREFIX: &str = "TIDELOG_";

/// Variables that start with `TIDELOG_` but configure the command line tool, not the broker.
const OTHER_VARIABLES: [&str; 16] = [
    "TIDELOG_BOOTSTRAP",
    "TIDELOG_CA_FILE",
    "TIDELOG_CERT_FILE",
    "TIDELOG_CONFIG",
    "TIDELOG_CONTEXT",
    "TIDELOG_KEY_FILE",
    "TIDELOG_LOG",
    "TIDELOG_LOG_FORMAT",
    "TIDELOG_REGISTRY",
    "TIDELOG_REGISTRY_CA_FILE",
    "TIDELOG_REGISTRY_CERT_FILE",
    "TIDELOG_REGISTRY_KEY_FILE",
    "TIDELOG_REGISTRY_LOGIN_FILE",
    "TIDELOG_TOKEN",
    "TIDELOG_TOKEN_FILE",
    "TIDELOG_USER",
];

/// OpenTelemetry's variables for the collector's address, highest precedence first.
pub(super) const OTLP_ENDPOINTS: [&str; 2] = ["OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "OTEL_EXPORTER_OTLP_ENDPOINT"];

/// OpenTelemetry's variables for the collector's protocol, in the same order.
const OTLP_PROTOCOLS: [&str; 2] = ["OTEL_EXPORTER_OTLP_TRACES_PROTOCOL", "OTEL_EXPORTER_OTLP_PROTOCOL"];

/// A variable that has no effect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IgnoredVariable {
    /// The variable's name.
    pub name: String,
    /// Why it is ignored.
    pub reason: IgnoredFor,
}

/// Why a variable has no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IgnoredFor {
    /// Kubernetes or Docker generated the variable to describe a service whose name starts with `tidelog`.
    ServiceLink,
    /// The variable names a trace collector that needs TLS or a protocol other than gRPC.
    Collector,
}

/// Returns the key that a variable sets, or `None` if the variable is not a config of the broker.
pub(super) fn key_of(variable: &str) -> Option<String> {
    let name = variable.strip_prefix(PREFIX).filter(|_| !OTHER_VARIABLES.contains(&variable))?.to_ascii_lowercase();
    Some(name.strip_prefix("topic_").map_or_else(|| name.clone(), |key| format!("topic.{key}")))
}

/// Checks whether Kubernetes (`enableServiceLinks`) or Docker (`--link`) set the variable for a service:
/// `{NAME}_SERVICE_HOST`, `{NAME}_SERVICE_PORT`, `{NAME}_PORT`, `{NAME}_PORT_7420_TCP_ADDR`, `{NAME}_NAME` and
/// `{NAME}_ENV_...`.
pub(super) fn is_service_link(variable: &str, value: &str) -> bool {
    let words: Vec<&str> = variable.split('_').collect();
    let is_number = |word: &&str| word.bytes().next().is_some_and(|byte| byte.is_ascii_digit());
    (1..words.len()).any(|place| match words[place..] {
        ["SERVICE", "HOST"] | ["SERVICE", "PORT", ..] | ["PORT"] | ["ENV", _, ..] => true,
        ["PORT", ref rest @ ..] => rest.first().is_some_and(is_number),
        // Docker sets `{NAME}_NAME` to the container's path, which starts with a slash.
        ["NAME"] => value.starts_with('/'),
        _ => false,
    })
}

/// Finds the variable that sets the trace collector. Returns its name, its value, and whether the protocol is gRPC.
pub(super) fn collector(variables: &[(String, String)]) -> Option<(&str, &str, bool)> {
    let find = |names: [&str; 2]| {
        let set = |name: &&str| variables.iter().find(|(variable, text)| variable == name && !text.trim().is_empty());
        names.iter().find_map(set)
    };
    let (name, endpoint) = find(OTLP_ENDPOINTS)?;
    let is_grpc = find(OTLP_PROTOCOLS).is_none_or(|(_, protocol)| protocol.trim() == "grpc");
    Some((name, endpoint, is_grpc))
}

impl fmt::Display for IgnoredVariable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, reason } = self;
        match reason {
            IgnoredFor::ServiceLink => write!(
                f,
                "{name} is ignored: it is not a config; Kubernetes and Docker set such variables for services whose \
                 name starts with \"tidelog\" (enableServiceLinks: false disables this)"
            ),
            IgnoredFor::Collector => write!(
                f,
                "{name} is ignored: brokers send traces over gRPC without TLS, to an address such as \
                 http://127.0.0.1:4317"
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn service_link_variables_are_recognised() {
        for variable in [
            "TIDELOG_SERVICE_HOST",
            "TIDELOG_SERVICE_PORT",
            "TIDELOG_SERVICE_PORT_GRPC",
            "TIDELOG_PORT",
            "TIDELOG_PORT_7420_TCP",
            "TIDELOG_PORT_7420_TCP_PROTO",
            "TIDELOG_PORT_7420_TCP_ADDR",
            "TIDELOG_CONSOLE_UI_SERVICE_HOST",
            "TIDELOG_CONSOLE_UI_PORT_80_TCP",
            "TIDELOG_ENV_PATH",
        ] {
            assert!(is_service_link(variable, "x"), "{variable}");
        }
        assert!(is_service_link("TIDELOG_NAME", "/web/tidelog"));
        for variable in ["TIDELOG_NODE", "TIDELOG_LISTEN_PORTS", "TIDELOG_PORT_NAME", "TIDELOG_HOST", "TIDELOG_NAME"] {
            assert!(!is_service_link(variable, "x"), "{variable}");
        }
    }
}
