//! Parsers of durations, sizes, paths and other flag values. Each parser has a default unit for plain numbers.

use std::path::PathBuf;
use std::time::Duration;

use clap::builder::{PathBufValueParser, TypedValueParser};
use tidelog_broker::config::expanded_path;
use tidelog_proto::text::{DurationError, parse_duration};
use tidelog_raft::metadata::parse_size;

pub use crate::views::values::{filter, header, record_rate, seconds};

/// Parses `key=value`. The value may be empty.
pub fn key_value(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((key, value)) if !key.is_empty() => Ok((key.to_owned(), value.to_owned())),
        _ => Err("a config is set by key=value, such as retention_ms=3600000".to_owned()),
    }
}

/// Parses a duration such as `5ms` or `1s`; `5` is 5 milliseconds.
pub fn milliseconds(text: &str) -> Result<Duration, DurationError> {
    parse_duration(text, Some(Duration::from_millis(1)))
}

/// Parses a path and expands a leading `~`. Shells do not expand it in `--data-dir=~/data` or `file:~/copy`, so the
/// command would create a directory named `~`. Removing that with `rm -r ~` would delete the user's home directory.
pub fn path() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().try_map(expanded)
}

/// Expands `~` or a variable at the start of a path.
pub fn expanded(path: PathBuf) -> Result<PathBuf, String> {
    // Only paths in UTF-8 are expanded.
    match path.to_str() {
        Some(text) => expanded_path(text).map_err(|problem| problem.to_string()),
        None => Ok(path),
    }
}

/// Parses a size such as `4096` or `256KiB`, below 4 GiB.
pub fn bytes(text: &str) -> Result<u32, String> {
    let bytes = parse_size(text).map_err(|error| error.to_string())?;
    u32::try_from(bytes).map_err(|_| format!("{text:?} is too large: the limit is {} bytes", u32::MAX))
}

/// Parses a broker id. Spaces around it are allowed, for lists such as `4, 2, 3`.
pub fn broker(text: &str) -> Result<u32, String> {
    text.trim().parse().map_err(|_| "a broker id is a number, as in 4,2,3".to_owned())
}

#[cfg(test)]
mod tests {
    use std::env;

    use super::*;

    #[test]
    fn a_tilde_at_the_start_of_a_path_is_expanded() {
        let home = PathBuf::from(env::var_os("HOME").unwrap());
        for (text, expected) in [("~/not-there", home.join("not-there")), ("not-there/~", "not-there/~".into())] {
            assert_eq!(expanded(text.into()).unwrap(), expected);
        }
        assert!(expanded("$NOT_SET_ANYWHERE/x".into()).is_err());
    }

    #[test]
    fn lists_of_brokers_may_contain_spaces() {
        assert_eq!("4, 2 ,3".split(',').map(broker).collect::<Result<Vec<_>, _>>(), Ok(vec![4, 2, 3]));
        assert!(broker("a").is_err());
    }
}
