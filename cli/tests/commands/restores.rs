//! `restore`: offsets of the new topic, and committed offsets of groups.

use std::fs;

use serde_json::json;

use crate::broker::Broker;
use crate::sample_log::files;

#[test]
fn a_group_resumes_at_the_same_record_of_a_restored_topic() {
    let broker = Broker::start();
    broker.done("topic create t");
    // Produce in small batches, so that the backup can be split into several files.
    let lines: String = (0..200).map(|number| format!("record {number}\n")).collect();
    broker.produce("t --batch-bytes 200", lines);
    broker.done("topic delete-records t/0 --before 60");
    broker.done("group seek g --to 70 --topics t");
    let saved = broker.file("offsets.json", broker.done("group describe g --output json"));

    let path = broker.path("backup");
    broker.done(&format!("backup t {path} --file-size 1KB"));
    let backup = broker.dir.path().join("backup");
    let parts = files(&backup.join("0"), "log");
    let is_named = |part: &std::path::PathBuf| part.file_name().unwrap().len() == 24;
    assert!(!parts.is_empty() && parts.iter().all(is_named), "{parts:?}");
    assert_eq!(parts.len(), fs::read_dir(backup.join("0")).unwrap().count());
    for file in [&backup.join("0.log"), &parts[0]] {
        assert!(fs::metadata(file).unwrap().len() <= 1000, "{}", file.display());
    }

    broker.done("topic delete t");
    let partition = &broker.json(&format!("restore t {path} --groups"), "partition")[0];
    assert_eq!((&partition["records"], &partition["offsets_moved_by"]), (&json!(140), &json!(-60)), "{partition}");
    assert_eq!(broker.done("consume t --group g -n 1"), "record 70\n");
    broker.refuses(&format!("group seek g --from-file {saved}"), "was created again");
}
