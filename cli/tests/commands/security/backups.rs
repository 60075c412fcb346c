//! Backups and restores that a quota holds up, so that a signal reaches them before they end.

use std::fs;

use rustix::process::Signal;
use tidelog_testkit::poll;

use super::secured;
use crate::routes::random_text;

#[test]
fn an_interrupted_backup_or_restore_reports_how_far_it_came() {
    let (broker, admin) = secured("");
    admin.done("topic create t -p 1");
    // Each record is a batch, and costs ten minutes of the quota.
    let count = 8;
    admin.produce("t", (random_text(600_000) + "\n").repeat(count));
    let [part, whole] = ["part", "whole"].map(|name| broker.path(name));
    admin.done(&format!("backup t {whole}"));
    admin.done("quota set admin --produce 1KiB --fetch 1KiB");

    let interrupted = |line: &str, has_begun: &dyn Fn() -> bool, expected: &str| {
        let mut copy = admin.spawn(line);
        poll("the copy starts", || has_begun().then_some(()));
        copy.signal(Signal::INT);
        let (stderr, code) = (copy.errors(), copy.wait());
        assert!(stderr.contains("error: interrupted after ") && stderr.contains(expected), "{code}: {stderr}");
        assert_eq!(code, 1);
    };
    let expected = format!("the backup in {part} is incomplete: delete the directory");
    interrupted(&format!("backup t {part}"), &|| fs::exists(&part).unwrap(), &expected);
    admin.refuses(&format!("restore u {part}"), "no backup.json");

    let expected = format!(" of {count} records; the incomplete topic u was deleted");
    interrupted(&format!("restore u {whole}"), &|| admin.done("topic list").contains("\nu "), &expected);
    assert!(!admin.done("topic list").contains("\nu "));

    // A killed restore cannot delete its topic.
    let killed = admin.spawn(&format!("restore u {whole}"));
    poll("the copy starts", || admin.done("topic list").find("\nu "));
    drop(killed);
    assert!(admin.run("topic describe u").stderr.contains("unfinished restore"));
    admin.refuses(&format!("restore u {whole}"), "unfinished restore");
}
