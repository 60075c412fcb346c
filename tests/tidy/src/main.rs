//! Rules of the source tree that no other tool checks.
//!
//! Each rule is a pure function from file contents to violations.

#![forbid(unsafe_code)]

mod circles;
mod deletions;
mod documents;
mod guards;
mod layers;
mod messages;
mod source;
mod spawns;
mod surroundings;
mod tree;
mod unsafety;

use tree::TREE;

/// Fails if there are complaints, and prints one per line.
#[track_caller]
fn assert_tidy(complaints: &[String]) {
    assert!(complaints.is_empty(), "{} complaints:\n{}", complaints.len(), complaints.join("\n"));
}

#[test]
fn layers_depend_only_downwards() {
    assert_tidy(&layers::complaints(&TREE.manifests()));
}

#[test]
fn modules_do_not_import_each_other_in_circles() {
    assert_tidy(&circles::complaints(&TREE.sources));
}

#[test]
fn every_task_has_a_kind() {
    assert_tidy(&spawns::complaints(&TREE.sources));
}

#[test]
fn every_message_is_fuzzed() {
    let protos = TREE.texts.iter().filter(|(path, _)| path.ends_with(".proto")).map(|(_, text)| text.as_str());
    assert_tidy(&messages::not_fuzzed(protos, TREE.text("tests/fuzz/src/generated/messages.rs")));
}

#[test]
fn unsafe_stays_in_one_file() {
    assert_tidy(&unsafety::complaints(&TREE.sources));
}

#[test]
fn the_log_reaches_the_machine_only_through_its_environment() {
    assert_tidy(&surroundings::complaints(&TREE.sources));
}

#[test]
fn no_data_depends_on_the_local_clock_or_config() {
    assert_tidy(&deletions::complaints(&TREE.sources));
}

/// Regression: describing a tiered topic under load deadlocked its broker.
#[test]
fn no_statement_hides_the_lock_of_a_watch() {
    assert_tidy(&guards::complaints(&TREE.sources));
}

#[test]
fn documents_name_only_files_that_exist() {
    let documents = TREE.texts.iter().filter(|(path, _)| path.ends_with(".md"));
    assert_tidy(&documents::dead_paths(documents, &TREE.paths));
}

#[test]
fn links_name_only_headings_that_exist() {
    let documents: Vec<_> = TREE.texts.iter().filter(|(path, _)| path.ends_with(".md")).collect();
    assert_tidy(&documents::dead_fragments(&documents));
}

#[test]
fn the_index_leads_to_every_page_of_the_manual() {
    assert_tidy(&documents::not_indexed(TREE.text(documents::INDEX), &TREE.paths));
}

#[test]
fn every_invariant_names_the_code_that_keeps_it() {
    assert_tidy(&documents::unkept(TREE.text("docs/internals/architecture.md"), &TREE.sources));
}
