//! Checks that the fuzz targets cover all messages of the network API.

use crate::source::contains_words;

/// Finds request and response types that are in the `.proto` files but not in `fuzzed`, the fuzz target's list of
/// messages.
pub(crate) fn not_fuzzed<'a>(protos: impl IntoIterator<Item = &'a str>, fuzzed: &str) -> Vec<String> {
    let calls = protos.into_iter().flat_map(str::lines).filter_map(|line| line.trim().strip_prefix("rpc "));
    let sent = calls.flat_map(|call| call.split(['(', ')']).skip(1).step_by(2));
    let names = sent.map(|name| name.trim_start_matches("stream "));
    let missing = names.filter(|name| !contains_words(fuzzed, name));
    missing.map(|name| format!("{name} is not fuzzed; run `just api-code`")).collect()
}
