//! Finds tasks whose panic would go unnoticed, and that no shutdown waits for.

use crate::source::Source;

/// Finds the tasks of a broker that are started with tokio, and whose handle is dropped. Test code is exempt.
pub(crate) fn complaints(sources: &[Source]) -> Vec<String> {
    let is_broker = |source: &&Source| source.path.starts_with("raft/") || source.path.starts_with("server/");
    let is_exempt = |source: &Source| EXEMPT.contains(&source.path.as_str()) || source.path.contains("_tests/");
    let mut complaints = Vec::new();
    for source in sources.iter().filter(is_broker).filter(|source| !is_exempt(source)) {
        for (line, code) in source.lines_outside_tests() {
            if code.trim_start().starts_with("tokio::spawn(") {
                complaints.push(format!("{}:{line}: start this task with `tidelog_raft::tasks::spawn`", source.path));
            }
        }
    }
    complaints
}

/// The files that implement a way to spawn.
const EXEMPT: [&str; 2] = ["raft/src/lib.rs", "raft/src/tasks.rs"];

#[test]
fn only_a_task_whose_handle_is_dropped_is_found() {
    let text = "tokio::spawn(expire(partition));
        let written = tokio::spawn(write(state));";
    assert_eq!(complaints(&[Source::parse("server/src/a.rs", text)]).len(), 1);
}
