//! Checks that the log and the journal access clocks, randomness, threads and files only through their environment.
//! Otherwise a simulation could not replay a seed.

use crate::source::{Source, contains_words};

/// Code that runs in simulations.
const SIMULATED: [&str; 3] = ["log/src/", "raft/src/journal.rs", "raft/src/journal/"];

/// Names that simulated code must not use, because they reach the real system: modules of `std` and `rustix`, clock and
/// random types, and file system methods. The error numbers of `rustix` are allowed.
const OUTSIDE_WORLD: &str = "fs thread net process Instant SystemTime RandomState mm memmap2 tempfile exists try_exists \
    metadata read_dir canonicalize is_file is_dir";

/// The files that may access the real system: the production environment, and the memory mapping that it returns.
const BEHIND_THE_ENVIRONMENT: [&str; 2] = ["log/src/environment/real", "log/src/mapped_file.rs"];

/// Finds uses of the names in [`OUTSIDE_WORLD`]. Test code is exempt.
pub(crate) fn complaints(sources: &[Source]) -> Vec<String> {
    let mut complaints = Vec::new();
    let is_below = |source: &Source, paths: &[&str]| paths.iter().any(|path| source.path.starts_with(path));
    for source in sources.iter().filter(|it| is_below(it, &SIMULATED) && !is_below(it, &BEHIND_THE_ENVIRONMENT)) {
        for (line, code) in source.lines_outside_tests() {
            let names = OUTSIDE_WORLD.split(' ').filter(|name| contains_words(code, name));
            complaints
                .extend(names.map(|name| format!("{}:{line}: {name} is used outside the environment", source.path)));
        }
    }
    complaints
}
