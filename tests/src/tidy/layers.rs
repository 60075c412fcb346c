//! Limits the dependencies between our crates: `proto <- log <- raft <- server <- cli` and `proto <- client <- cli`.
//! `tests` and `benches` may use all crates.

use super::tree::Manifest;

/// Each crate's folder, package name and allowed dependencies (among our packages and the `CONFINED` libraries). The
/// two lowest layers use no network and no runtime, and only `raft` uses the consensus library.
const LAYERS: [(&str, &str, &str); 13] = [
    ("proto", "tidelog-proto", "tonic prost"),
    ("proto/generator", "tidelog-proto-generator", "tonic"),
    ("log", "tidelog-log", "tidelog-proto"),
    ("raft", "tidelog-raft", "tidelog-proto tidelog-log tokio tonic prost openraft"),
    // Only `openraft` uses this crate.
    ("raft/base2histogram", "base2histogram", ""),
    ("server", "tidelog-server", "tidelog-proto tidelog-log tidelog-raft tokio tonic prost"),
    ("client", "tidelog-client", "tidelog-proto tokio tonic prost"),
    (
        "cli",
        "tidelog",
        "tidelog-proto tidelog-log tidelog-raft tidelog-server tidelog-client tidelog-prove tokio tonic",
    ),
    ("tests", "tidelog-tests", EVERYTHING),
    // The checker depends on none of our crates, so that it does not share their bugs.
    ("tests/checker", "tidelog-checker", ""),
    ("tests/prove", "tidelog-prove", "tidelog-checker tidelog-client tidelog-proto tokio tonic"),
    ("tests/simulation", "tidelog-simulation", EVERYTHING),
    ("benches", "tidelog-benches", EVERYTHING),
];

const EVERYTHING: &str = "tidelog-proto tidelog-log tidelog-raft tidelog-server tidelog-client tidelog tidelog-checker \
    tidelog-prove tokio tonic prost";

/// Libraries that only some layers may use. `tokio` also stands for `tokio-util`, and so on.
const CONFINED: [&str; 4] = ["tokio", "tonic", "prost", "openraft"];

/// Finds dependencies on higher or unrelated layers.
pub(super) fn complaints(manifests: &[Manifest]) -> Vec<String> {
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
    let fields = fields.chain(manifest.dependencies().map(|(name, value)| (name, Some(value))));
    let own = fields.filter(|(_, value)| value.and_then(|value| value.get("workspace")).is_none());
    complaints.extend(own.map(|(name, _)| format!("{folder}: {name} is not taken from the workspace")));
    for (dependency, value) in manifest.dependencies() {
        let is_of = |name: &&str| dependency == *name || dependency.starts_with(&format!("{name}-"));
        let confined = CONFINED.into_iter().find(is_of).or(Some(dependency).filter(|it| it.starts_with("tidelog")));
        if confined.is_some_and(|confined| !below.split(' ').any(|allowed| allowed == confined)) {
            complaints.push(format!("{folder}: may not depend on {dependency}"));
        }
        // The network code in `proto` is behind optional features, and `log` does not enable them.
        let is_optional = value.get("optional").and_then(toml::Value::as_bool) == Some(true);
        if folder == "proto" && confined == Some("tonic") && !is_optional {
            complaints.push(format!("{folder}: {dependency} must be optional"));
        }
        if folder == "log" && dependency == "tidelog-proto" && value.get("features").is_some() {
            complaints.push(format!("{folder}: needs no features of {dependency}"));
        }
    }
    if folder == "proto" && table.get("features").is_some_and(|features| features.get("default").is_some()) {
        complaints.push(format!("{folder}: has no default features"));
    }
    complaints
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks a test manifest for the crate in `folder`, and returns the violations. The manifest consists of valid
    /// package fields followed by `rest`.
    fn complaints_about(folder: &str, rest: &str) -> Vec<String> {
        let package = LAYERS.iter().find(|(known, ..)| *known == folder).expect("a known crate").1;
        let inherited = "package.edition.workspace = true\npackage.rust-version.workspace = true\n\
            package.license.workspace = true\nlints.workspace = true";
        let manifest = format!("package.name = '{package}'\n{inherited}\n{rest}");
        complaints(&[Manifest::parse(folder, &manifest)])
    }

    #[test]
    fn a_dependency_on_a_lower_layer_is_allowed() {
        let dependencies = "[dependencies]\ntidelog-log.workspace = true\nclap.workspace = true";
        assert_eq!(complaints_about("cli", dependencies), [""; 0]);
    }

    #[test]
    fn a_dependency_on_a_higher_layer_is_found_in_every_section() {
        for kind in ["dependencies", "dev-dependencies", "build-dependencies", "target.'cfg(unix)'.dependencies"] {
            let found = complaints_about("proto", &format!("[{kind}]\ntidelog-log.workspace = true"));
            assert_eq!(found, ["proto: may not depend on tidelog-log"], "{kind}");
        }
    }

    #[test]
    fn a_runtime_in_the_log_is_found() {
        for dependency in ["tokio", "tonic", "tonic-prost", "prost", "openraft"] {
            let found = complaints_about("log", &format!("[dependencies]\n{dependency}.workspace = true"));
            assert_eq!(found, [format!("log: may not depend on {dependency}")]);
        }
    }

    #[test]
    fn a_mandatory_network_dependency_is_found() {
        for (folder, rest, expected) in [
            ("proto", "[dependencies]\ntonic = { workspace = true, optional = true }", None),
            ("proto", "[dependencies]\ntonic.workspace = true", Some("proto: tonic must be optional")),
            ("proto", "[dependencies]\ntokio.workspace = true", Some("proto: may not depend on tokio")),
            ("proto", "[features]\ndefault = ['client']", Some("proto: has no default features")),
            (
                "log",
                "dependencies.tidelog-proto = { workspace = true, features = ['client'] }",
                Some("log: needs no features of tidelog-proto"),
            ),
        ] {
            assert_eq!(complaints_about(folder, rest).first().map(String::as_str), expected);
        }
    }

    #[test]
    fn an_unknown_crate_a_wrong_name_and_own_versions_and_lints_are_found() {
        assert_eq!(complaints(&[Manifest::parse("extra", "package.name = 'extra'")]).len(), 1);
        assert_eq!(complaints(&[Manifest::parse("log", "package.name = 'log'")]).len(), 5);
        let found = complaints_about("log", "dependencies.bytes = '1'");
        assert_eq!(found, ["log: bytes is not taken from the workspace"]);
    }
}
