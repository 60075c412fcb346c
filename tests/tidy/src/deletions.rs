//! Checks that brokers reach the local wall clock and the defaults of their own config only where no data depends on them.

use crate::source::{Source, contains_words};

/// The code that may read the local wall clock: for certificates, logins, logs and displays.
const WALL_CLOCK: [&str; 14] = [
    "server/broker/src/access/",
    "server/broker/src/clock.rs",
    "server/broker/src/data_plane.rs",
    "server/broker/src/security/",
    "server/broker/src/trace/",
    "server/grpc/src/services/trust.rs",
    "server/port/src/tls/",
    "server/kafka/src/sasl.rs",
    "server/src/alerts/",
    "server/src/broker/local_link.rs",
    "server/src/security/",
    "server/web/src/cursor.rs",
    "server/web/src/rights/",
    "server/web/src/server/socket.rs",
];

/// The code that parses this broker's defaults, and that combines them with those of the others.
const OWN_DEFAULTS: [&str; 2] = ["server/broker/src/config/", "server/broker/src/replicas/defaults.rs"];

/// Finds other uses, and made-up confirmed times. Test code is exempt.
pub(crate) fn complaints(sources: &[Source]) -> Vec<String> {
    let mut complaints = Vec::new();
    let is_for_tests = |source: &Source| source.path.contains("/testing/") || source.path.contains("_tests/");
    for source in sources.iter().filter(|it| it.path.starts_with("server/") && !is_for_tests(it)) {
        let is_among = |paths: &[&str]| paths.iter().any(|path| source.path.starts_with(path));
        for (line, code) in source.lines_outside_tests() {
            let mut complain = |text| complaints.push(format!("{}:{line}: {text}", source.path));
            let reads_wall_clock =
                code.contains("SystemTime::now") || (code.contains("clock::") && contains_words(code, "now_ms"));
            if reads_wall_clock && !is_among(&WALL_CLOCK) {
                complain("reads the local wall clock; use Node::clock");
            }
            let reads_defaults = ["config.topic", "config.offsets_retention"].iter().any(|it| contains_words(code, it));
            if reads_defaults && !is_among(&OWN_DEFAULTS) {
                complain("reads this broker's own defaults; use Node::defaults");
            }
            if code.contains("ConfirmedTime::assumed") || code.contains("RunningTime::assumed") {
                complain("makes up a confirmed time");
            }
        }
    }
    complaints
}
