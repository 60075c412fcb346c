//! Turns a copy of a data directory into a broker of a [`Fork`].

use std::io;
use std::path::Path;
use std::sync::Arc;

use tidelog_log::data_dir::DataDir;
use tidelog_log::environment::Environment;

use super::HostError;
use crate::directory::fork::Fork;
use crate::directory::marks::Marks;
use crate::directory::{DirectoryIdentity, read_boot, write_boot};
use crate::peers::AddressBook;

/// Makes a copy of a data directory part of the fork with this name. All copies need the same name and `owns_store`.
/// Returns `None` if the directory is not
/// that of a broker. Blocks on the disk.
///
/// # Errors
/// Fails if a broker uses the directory or has run in this fork, or on an I/O error. The call can be repeated.
pub fn fork_directory(
    environment: &Arc<dyn Environment>,
    dir: &Path,
    name: &str,
    owns_store: bool,
) -> Result<Option<DirectoryIdentity>, HostError> {
    let Some(identity) = DirectoryIdentity::read(environment.as_ref(), dir).map_err(HostError::Directory)? else {
        return Ok(None);
    };
    let _locked = DataDir::open(environment.as_ref(), dir).map_err(HostError::DataDir)?;
    enter(environment.as_ref(), dir, identity.fork)?;

    let fork = identity.fork.child(name, owns_store);
    if fork.id() == identity.fork.id() {
        let has_started =
            read_boot(environment.as_ref(), dir).map_err(HostError::Directory)? > identity.fork.first_boot();
        let error = io::Error::other("the broker has already run in a fork of this name; choose a new name");
        return if has_started { Err(HostError::Io { path: dir.to_owned(), error }) } else { Ok(Some(identity)) };
    }
    let identity = DirectoryIdentity { fork, ..identity };
    identity.write(environment.as_ref(), dir).map_err(|error| HostError::Io { path: dir.to_owned(), error })?;
    enter(environment.as_ref(), dir, fork)?;
    Ok(Some(identity))
}

/// Makes a directory forget the brokers that its fork came from, unless it has done so. The boot counter is written
/// last, so the next start completes an interrupted call.
pub(super) fn enter(environment: &dyn Environment, dir: &Path, fork: Fork) -> Result<(), HostError> {
    if read_boot(environment, dir).map_err(HostError::Directory)? >= fork.first_boot() {
        return Ok(());
    }
    let forget = || -> io::Result<()> {
        Marks::remove(environment, dir)?;
        AddressBook::remove(environment, dir)?;
        environment.sync_dir(dir)?;
        write_boot(environment, dir, fork.first_boot())
    };
    forget().map_err(|error| HostError::Io { path: dir.to_owned(), error })
}
