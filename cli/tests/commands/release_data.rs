//! Compatibility: data directories of earlier releases.

use std::path::Path;
use std::process::Command;

use tidelog_testkit::{lacks_tool, memory_dir};

use crate::shell::Run;

/// Runs a script of `tests/compat` on the program, and checks that it has reached its `last` directory.
fn check(script: &str, arguments: &[&str], last: &str) {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/compat").join(script);
    // Debian's `python3-minimal` lacks most of the standard library.
    let probe = "import sys, tarfile, http.client; assert sys.version_info >= (3, 10), 'it needs Python 3.10 or later'";
    if lacks_tool("python3", &["-c", probe]) {
        return;
    }
    let scratch = memory_dir();
    let mut command = Command::new("python3");
    command.env("TMPDIR", scratch.path());
    let run = Run::of(command.arg(script).args(arguments).arg("--tidelog").arg(crate::shell::program()));
    assert_eq!(run.code, 0, "{}{}", run.stdout, run.stderr);
    assert!(run.stdout.contains(last), "{}", run.stdout);
}

#[test]
fn data_of_every_release_is_readable() {
    check("check", &[], "format-1 killed");
}

#[test]
#[ignore = "slow; `just slow` runs it"]
fn queues_users_and_codecs_of_every_release_are_readable() {
    check("features", &["check"], "cluster-5 killed");
}

#[test]
fn three_brokers_of_the_first_release_open_after_a_kill_and_the_loss_of_one() {
    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/compat/format-1");
    check("clusters", &["check", folder, "--case", "killed-one-lost"], "format-1 killed-one-lost");
}

#[test]
#[ignore = "slow; `just slow` runs it"]
fn three_brokers_of_every_release_open_after_the_loss_of_two_and_a_standby_takes_over() {
    check("clusters", &["check", "--case", "killed-two-lost", "--case", "standby"], "cluster-5 standby");
}

#[test]
#[ignore = "slow; `just slow` runs it"]
fn transactions_amqp_schedules_and_backups_of_every_release_continue() {
    check("protocols", &["check"], "cluster-5 killed");
}

#[test]
#[ignore = "slow; `just slow` runs it"]
fn journals_object_stores_cluster_backups_and_mirrors_of_every_release_continue() {
    check("storage", &["check"], "cluster-5 promoted");
}
