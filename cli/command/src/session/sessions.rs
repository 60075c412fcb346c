//! The sessions of `tidelog login`: one file for each login in `$XDG_STATE_HOME/tidelog/sessions`, or in
//! `~/.local/state/tidelog/sessions`. A file holds the session token, then the addresses to which it may be sent. It
//! never holds a password.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::{env, fs};

use tidelog_broker::access::read_secret_file;
use tidelog_client::Client;
use tidelog_proto::security::Secret;
use tidelog_proto::security::crypto::random;

use crate::error::{CommandError, UsageError};
use crate::session::state_file;

/// The brokers that a command is about to call.
#[derive(Clone, Copy, Debug)]
pub struct Destination<'a> {
    /// The bootstrap addresses, separated by commas.
    pub addresses: &'a str,
    /// A session that began over TLS is never sent in plaintext.
    pub is_encrypted: bool,
}

/// Stores the session of a cluster, which has these `brokers`, in place of an earlier one.
pub fn store<'a>(
    to: Destination<'a>,
    brokers: impl Iterator<Item = &'a str>,
    token: &Secret,
) -> Result<(), CommandError> {
    let all = brokers.chain([to.addresses]).collect::<Vec<_>>().join(",");
    let to = Destination { addresses: &all, ..to };
    remove(to)?;
    let lines: Vec<String> = [token.expose().to_owned()].into_iter().chain(to.places(to.is_encrypted)).collect();
    state_file::write_private(
        &dir()?.join(format!("{:016x}", u64::from_be_bytes(random()))),
        lines.join("\n").as_bytes(),
    )
}

/// Returns the session for a cluster, if the user has logged in there. All its addresses must belong to the session.
pub fn find(to: Destination<'_>) -> Option<Secret> {
    let wanted = [to.places(false), to.places(to.is_encrypted)];
    let is_for = |text: &Secret| {
        wanted.iter().any(|places| {
            !places.is_empty() && places.iter().all(|place| text.expose().lines().any(|line| line == place))
        })
    };
    all().find(|(_, text)| is_for(text)).and_then(|(_, text)| text.expose().lines().next().map(Secret::new))
}

/// Removes the sessions for any of a cluster's addresses. Returns whether there was one.
pub fn remove(to: Destination<'_>) -> Result<bool, CommandError> {
    let places = &to.places(false) | &to.places(true);
    let found: Vec<_> = all().filter(|(_, text)| text.expose().lines().any(|line| places.contains(line))).collect();
    found.iter().try_for_each(|(path, _)| state_file::remove(path)).map(|()| !found.is_empty())
}

impl Destination<'_> {
    /// Returns the addresses as the lines of a session's file.
    fn places(self, is_encrypted: bool) -> BTreeSet<String> {
        let addresses = Client::builder(self.addresses).addresses().unwrap_or_default().into_iter();
        let normal = |address: String| {
            address.strip_prefix("localhost:").map_or_else(|| address.clone(), |port| format!("127.0.0.1:{port}"))
        };
        addresses
            .map(|address| format!("{}://{}", if is_encrypted { "https" } else { "http" }, normal(address)))
            .collect()
    }
}

fn all() -> impl Iterator<Item = (PathBuf, Secret)> {
    let entries = dir().ok().and_then(|dir| fs::read_dir(dir).ok()).into_iter().flatten().flatten();
    entries.filter_map(|entry| Some((entry.path(), read_secret_file(&entry.path()).ok()?)))
}

fn dir() -> Result<PathBuf, CommandError> {
    let set = |name| env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    let dir = set("XDG_STATE_HOME").or_else(|| set("HOME").map(|home| home.join(".local/state")));
    Ok(dir.ok_or(UsageError::NoConfigDir)?.join("tidelog").join("sessions"))
}
