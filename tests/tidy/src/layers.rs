//! Limits the dependencies between our crates, and the crates that may use a runtime, a transport or consensus.

use crate::tree::Manifest;

/// Each crate's folder, its package name, and the crates of ours (without the prefix `tidelog-`) and `CONFINED`
/// libraries that it may use.
const LAYERS: [(&str, &str, &str); 32] = [
    ("proto", "tidelog-proto", "tonic prost"),
    ("proto/generator", "tidelog-proto-generator", "prost"),
    ("log", "tidelog-log", "proto"),
    ("raft/state", "tidelog-state", "proto log prost"),
    ("raft", "tidelog-raft", "proto log state tokio tonic hyper prost openraft"),
    ("server/tier", "tidelog-tier", "tokio"),
    ("server/broker", "tidelog-broker", "proto log state raft tier tokio prost"),
    ("server/kafka", "tidelog-kafka", "proto log state raft broker tokio prost"),
    ("server/link", "tidelog-link", "proto raft broker client tokio tonic hyper"),
    ("server/web", "tidelog-web", "proto log raft broker port link client tokio tonic hyper prost"),
    ("server/amqp", "tidelog-amqp", "proto log state raft broker link client tokio tonic prost"),
    ("server/port", "tidelog-port", "proto log raft broker tokio tonic hyper"),
    ("server/grpc", "tidelog-grpc", "proto log state raft broker port tokio tonic hyper prost"),
    ("server/mirror", "tidelog-mirror", "proto log raft broker grpc kafka link client tokio tonic prost"),
    (
        "server",
        "tidelog-server",
        "proto log state raft tier broker port grpc kafka link amqp web mirror client tokio tonic hyper prost",
    ),
    ("client", "tidelog-client", "proto tokio tonic hyper prost"),
    // Only the console and the program wait for `server`. The others compile beside it.
    ("cli/schemas", "tidelog-schemas", "proto client tokio prost"),
    ("cli/records", "tidelog-records", "proto client schemas tokio"),
    ("cli/command", "tidelog-command", "proto log raft broker port amqp client schemas records tokio"),
    ("cli/transfer", "tidelog-transfer", "proto raft broker client records command tokio"),
    ("cli/admin", "tidelog-admin", "proto log raft broker port amqp client records command transfer tokio"),
    ("cli/console", "tidelog-console", "proto raft broker amqp server client schemas records command tokio"),
    (
        "cli",
        "tidelog",
        "proto log raft broker port amqp server client records command transfer admin console prove tokio",
    ),
    ("tests", "tidelog-tests", EVERYTHING),
    // The checker depends on no crate of the product, so that it does not share their bugs.
    ("tests/checker", "tidelog-checker", ""),
    ("tests/log", "tidelog-log-tests", "proto log"),
    ("tests/manual", "tidelog-manual", "client server tokio hyper"),
    ("tests/prove", "tidelog-prove", "checker client proto state testkit tokio tonic"),
    ("tests/simulation", "tidelog-simulation", EVERYTHING),
    ("tests/testkit", "tidelog-testkit", ""),
    ("tests/tidy", "tidelog-tidy", ""),
    ("benches", "tidelog-benches", EVERYTHING),
];

const EVERYTHING: &str = "proto log state raft tier broker grpc kafka amqp mirror server client checker prove testkit \
    tokio tonic hyper prost";

/// Libraries that only some layers may use. `tokio` also stands for `tokio-util`, and so on.
const CONFINED: [&str; 5] = ["tokio", "tonic", "hyper", "prost", "openraft"];

/// Libraries that count as `hyper`.
const HTTP_LIBRARIES: [&str; 3] = ["axum", "h2", "tower"];

/// Finds dependencies on higher or unrelated layers.
pub(crate) fn complaints(manifests: &[Manifest]) -> Vec<String> {
    manifests.iter().flat_map(manifest_complaints).collect()
}

fn manifest_complaints(manifest: &Manifest) -> Vec<String> {
    let Manifest { folder, table } = manifest;
    let Some((_, package, below)) = LAYERS.iter().find(|(known, ..)| known == folder) else {
        return vec![format!("{folder}: not in the list of layers; add the new crate there")];
    };
    let mut complaints = Vec::new();
    let name = table.get("package").and_then(|package| package.get("name")).and_then(toml::Value::as_str);
    if name != Some(package) {
        complaints.push(format!("{folder}: the package is named {name:?}, not {package}"));
    }
    let of_package = |field| (field, table.get("package").and_then(|package| package.get(field)));
    let fields =
        ["edition", "rust-version", "license"].map(of_package).into_iter().chain([("lints", table.get("lints"))]);
    let fields = fields.chain(
        manifest.dependencies().filter(|(_, name, _)| name != package).map(|(_, name, value)| (name, Some(value))),
    );
    let own = fields.filter(|(_, value)| value.and_then(|value| value.get("workspace")).is_none());
    complaints.extend(own.map(|(name, _)| format!("{folder}: {name} is not taken from the workspace")));
    for (section, dependency, value) in manifest.dependencies() {
        // Tests may use the test kit, and enable features of their own crate.
        if section == "dev-dependencies" && ["tidelog-testkit", package].contains(&dependency) {
            continue;
        }
        let is_of = |name: &&str| dependency == *name || dependency.starts_with(&format!("{name}-"));
        let confined = CONFINED
            .into_iter()
            .find(is_of)
            .or(HTTP_LIBRARIES.into_iter().find(is_of).map(|_| "hyper"))
            .or(dependency.strip_prefix("tidelog").map(|it| it.trim_start_matches('-')));
        if confined.is_some_and(|confined| !below.split_whitespace().any(|allowed| allowed == confined)) {
            complaints.push(format!("{folder}: may not depend on {dependency}"));
        }
        // The network code in `proto` is behind optional features, and `log` does not enable them.
        let is_optional = value.get("optional").and_then(toml::Value::as_bool) == Some(true);
        if folder == "proto" && confined == Some("tonic") && !is_optional {
            complaints.push(format!("{folder}: {dependency} must be optional"));
        }
        if folder == "log"
            && section == "dependencies"
            && dependency == "tidelog-proto"
            && value.get("features").is_some()
        {
            complaints.push(format!("{folder}: needs no features of {dependency}"));
        }
    }
    if folder == "proto" && table.get("features").is_some_and(|features| features.get("default").is_some()) {
        complaints.push(format!("{folder}: has no default features"));
    }
    complaints
}
