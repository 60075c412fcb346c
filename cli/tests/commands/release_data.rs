//! Compatibility: data directories of earlier releases.

use std::path::Path;
use std::process::Command;

use crate::shell::Run;

/// Runs a script of `tests/compat` on the program, and checks that it has reached its `last` directory.
fn check(script: &str, arguments: &[&str], last: &str) {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/compat").join(script);
    if Command::new("python3").arg("--version").output().is_err() {
        return tidelog_testkit::not_run(&format!("{} needs python3", script.display()));
    }
    let mut command = Command::new("python3");
    let run = Run::of(command.arg(script).args(arguments).arg("--tidelog").arg(crate::shell::program()));
    assert_eq!(run.code, 0, "{}{}", run.stdout, run.stderr);
    assert!(run.stdout.contains(last), "{}", run.stdout);
}

#[test]
fn data_of_every_release_is_readable() {
    check("check", &[], "format-1 killed");
}

#[test]
fn queues_users_and_codecs_of_every_release_are_readable() {
    check("features", &["check"], "cluster-3 killed");
}

#[test]
#[ignore = "slow; `just slow` runs it"]
fn transactions_amqp_schedules_and_backups_of_every_release_continue() {
    check("protocols", &["check"], "cluster-3 killed");
}
