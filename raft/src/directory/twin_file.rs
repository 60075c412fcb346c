//! Small files without which a broker cannot start. Each has a copy, which is read only if the file is damaged.

use std::io;
use std::path::{Path, PathBuf};

use tidelog_log::environment::Environment;
use tidelog_log::small_file::{self, SmallFileError, SmallFileKind};

/// Reads a file, or its copy; `None` if the file does not exist.
pub(super) fn read(
    environment: &dyn Environment,
    path: &Path,
    kind: SmallFileKind,
) -> Result<Option<Vec<u8>>, SmallFileError> {
    match small_file::read(environment, path, kind) {
        Err(error) if error.is_damage() => {
            let Ok(Some(payload)) = small_file::read(environment, &copy_of(path), kind) else { return Err(error) };
            tracing::warn!(%error, "file damaged, using its copy");
            Ok(Some(payload))
        }
        read => read,
    }
}

/// Replaces a file and its copy, durably.
pub(super) fn write(environment: &dyn Environment, path: &Path, kind: SmallFileKind, payload: &[u8]) -> io::Result<()> {
    small_file::write(environment, path, kind, payload)?;
    small_file::write(environment, &copy_of(path), kind, payload)
}

/// Checks whether a file and its copy are intact and equal.
pub(super) fn is_whole(environment: &dyn Environment, path: &Path, kind: SmallFileKind) -> bool {
    let read = |path: &Path| small_file::read(environment, path, kind).ok().flatten();
    read(path).is_some_and(|payload| Some(payload) == read(&copy_of(path)))
}

fn copy_of(path: &Path) -> PathBuf {
    path.with_extension("copy")
}
