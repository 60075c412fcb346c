//! Brokers that require logins: their secrets, their HTTP port, their certificates, their queues, and how brokers
//! join them.

mod administration;
mod backups;
mod certificates;
mod consumers;
mod http_port;
mod joining;
mod mirrors;
mod queues;
mod routes;
mod secrets;

use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use tempfile::TempDir;
use tidelog_testkit::memory_dir;

use crate::broker::{Broker, serve};
use crate::shell::Shell;

pub(crate) const PASSWORD: &str = "open-sesame-of-the-admin";

/// Writes a file that only its owner can read, and returns its path.
pub(crate) fn private(dir: &Path, name: &str, text: impl AsRef<[u8]>) -> String {
    let path = dir.join(name);
    fs::write(&path, text).unwrap();
    fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
    path.display().to_string()
}

/// Starts a broker that requires logins, and logs to the file `log`. In `configs`, `DIR` stands for `dir`.
fn secured_in(dir: TempDir, configs: &str) -> Broker {
    let file = private(dir.path(), "password", format!("{PASSWORD}\n"));
    let configs = format!("admin_password_file={file} {configs}").replace("DIR", dir.path().to_str().unwrap());
    let mut command = serve(&dir.path().join("data"), &configs);
    command.stderr(File::create(dir.path().join("log")).unwrap());
    Broker::start_by(command, dir)
}

/// Starts a broker that requires logins, and returns it with the shell of its admin.
fn secured(configs: &str) -> (Broker, Shell) {
    let broker = secured_in(memory_dir(), configs);
    let admin = logged_in(broker.shell(""));
    (broker, admin)
}

#[track_caller]
fn logged_in(shell: Shell) -> Shell {
    let run = shell.run_with_input("login --user admin --password-stdin", PASSWORD);
    assert_eq!(run.code, 0, "{run:?}");
    shell
}

/// Creates a user without a password, and returns a token of it.
fn token(admin: &Shell, user_and_options: &str) -> String {
    admin.done(&format!("user create {user_and_options} --no-password"));
    admin.run(&format!("token create {}", user_and_options.split(' ').next().unwrap())).stdout.trim().to_owned()
}
