//! Expands `~` and environment variables at the start of a path, for values that do not pass through a shell.

use std::env;
use std::path::{Path, PathBuf};

use super::value::ValueProblem;

/// Parses a path and expands `~`, `$NAME` or `${NAME}` at its start.
///
/// If a directory with the unexpanded name exists, the path is not expanded: older releases created such directories,
/// and they may hold data.
///
/// # Errors
/// The path is empty, or starts with a variable that is not set.
pub fn expanded_path(text: &str) -> Result<PathBuf, ValueProblem> {
    located(text, Path::exists, |name| env::var_os(name).map(PathBuf::from))
}

fn located(
    text: &str,
    exists: impl Fn(&Path) -> bool,
    variable: impl Fn(&str) -> Option<PathBuf>,
) -> Result<PathBuf, ValueProblem> {
    if text.is_empty() {
        return Err(ValueProblem::Kind);
    }
    let literal = PathBuf::from(text);
    if exists(&literal) { Ok(literal) } else { expanded(text, variable) }
}

fn expanded(text: &str, variable: impl Fn(&str) -> Option<PathBuf>) -> Result<PathBuf, ValueProblem> {
    let (first, rest) = text.split_once('/').unwrap_or((text, ""));
    let name = match first {
        "~" => "HOME",
        _ => match first.strip_prefix('$') {
            Some(name) => name.strip_prefix('{').and_then(|name| name.strip_suffix('}')).unwrap_or(name),
            None => return Ok(PathBuf::from(text)),
        },
    };
    let start = variable(name).filter(|start| start.is_absolute()).ok_or(ValueProblem::Home)?;
    Ok(if rest.is_empty() { start } else { start.join(rest) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn home_directory_and_variables_are_expanded() {
        let home = |name: &str| (name == "HOME").then(|| PathBuf::from("/users/ada"));
        for (text, expected) in [
            ("~/data", "/users/ada/data"),
            ("~", "/users/ada"),
            ("$HOME/data", "/users/ada/data"),
            ("${HOME}/data/1", "/users/ada/data/1"),
            ("data/~", "data/~"),
            ("/srv/$x", "/srv/$x"),
        ] {
            assert_eq!(expanded(text, home), Ok(PathBuf::from(expected)), "{text}");
        }
        assert_eq!(expanded("$DATA/x", home), Err(ValueProblem::Home));
    }

    #[test]
    fn existing_directory_with_the_literal_name_is_used() {
        let home = |_: &str| Some(PathBuf::from("/users/ada"));
        let at = |is_there: bool| located("~/data", |_| is_there, home);
        assert_eq!(at(true), Ok(PathBuf::from("~/data")));
        assert_eq!(at(false), Ok(PathBuf::from("/users/ada/data")));
    }
}
