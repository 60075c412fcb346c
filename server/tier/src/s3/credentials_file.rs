//! Reads a file of credentials: AWS's INI form, or the `NAME=VALUE` lines of an environment file.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

use object_store::aws::AwsCredential;

pub(super) const KEY_ID: &str = "AWS_ACCESS_KEY_ID";
pub(super) const SECRET_KEY: &str = "AWS_SECRET_ACCESS_KEY";
pub(super) const TOKEN: &str = "AWS_SESSION_TOKEN";

const FILE_BYTES_MAX: u64 = 1 << 20;

/// Why a file gives no credentials. No message quotes the file.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FileError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("the file is larger than 1 MiB")]
    TooLarge,
    #[error("line {line} is neither NAME=VALUE nor [PROFILE]")]
    Syntax { line: usize },
    #[error("line {line}: {name} has a stray quote, or a character that is not printable ASCII")]
    Value { line: usize, name: &'static str },
    #[error("line {line} gives {name} a second value")]
    Repeated { line: usize, name: &'static str },
    #[error("the file has no profile [{profile}]; AWS_PROFILE selects another")]
    NoProfile { profile: String },
    #[error("the file has no value for {name}")]
    Missing { name: &'static str },
}

struct Setting<'a> {
    line: usize,
    name: &'static str,
    /// With its quotes and comment.
    value: &'a str,
}

/// The settings under each heading. Those before the first heading have the key `None`.
type Profiles<'a> = BTreeMap<Option<&'a str>, Vec<Setting<'a>>>;

/// Returns the credentials of `profile`; without one, those of `[default]` or of the only profile. Blocks on the disk.
pub(crate) fn read(path: &Path, profile: Option<&str>) -> Result<AwsCredential, FileError> {
    let mut bytes = Vec::new();
    File::open(path)?.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(FileError::TooLarge);
    }
    let text = decode(&bytes).replace("\r\n", "\n");
    let mut profiles = parse(&text)?;
    let wanted = profile.unwrap_or("default");
    let settings = match profiles.remove(&Some(wanted)).or_else(|| profiles.remove(&None)) {
        Some(settings) => settings,
        None if profile.is_none() && profiles.len() <= 1 => profiles.into_values().next().unwrap_or_default(),
        None => return Err(FileError::NoProfile { profile: wanted.to_owned() }),
    };
    let mut values = BTreeMap::new();
    for Setting { line, name, value } in settings {
        let value = unquoted(value).filter(|value| is_printable(value)).ok_or(FileError::Value { line, name })?;
        if values.insert(name, value).is_some_and(|earlier| earlier != value) {
            return Err(FileError::Repeated { line, name });
        }
    }
    let optional = |name| values.get(name).filter(|value| !value.is_empty()).map(ToString::to_string);
    let required = |name| optional(name).ok_or(FileError::Missing { name });
    Ok(AwsCredential { key_id: required(KEY_ID)?, secret_key: required(SECRET_KEY)?, token: optional(TOKEN) })
}

pub(super) fn is_printable(value: &str) -> bool {
    value.bytes().all(|byte| byte == b' ' || byte.is_ascii_graphic())
}

/// Decodes UTF-8 or UTF-16. Credentials are ASCII, so another encoding can only spoil comments.
fn decode(bytes: &[u8]) -> String {
    match bytes {
        [0xff, 0xfe, ..] | [_, 0, ..] => String::from_utf16le_lossy(bytes),
        [0xfe, 0xff, ..] | [0, ..] => String::from_utf16be_lossy(bytes),
        _ => String::from_utf8_lossy(bytes).into_owned(),
    }
}

fn parse(text: &str) -> Result<Profiles<'_>, FileError> {
    let mut profiles = Profiles::new();
    let mut profile = None;
    for (line, content) in (1..).zip(text.split(['\n', '\r'])) {
        let content = content.trim_start_matches('\u{feff}').trim();
        if is_blank(content) {
            continue;
        }
        if let Some((heading, _)) = content.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
            profile = Some(heading.trim().trim_start_matches("profile ").trim());
            profiles.entry(profile).or_default();
            continue;
        }
        let content = ["export ", "set ", "SET ", "$env:", "$Env:"].into_iter().fold(content, str::trim_start_matches);
        let (name, value) = content.split_once(['=', ':']).ok_or(FileError::Syntax { line })?;
        if let Some(name) =
            [KEY_ID, SECRET_KEY, TOKEN].into_iter().find(|known| known.eq_ignore_ascii_case(name.trim()))
        {
            profiles.entry(profile).or_default().push(Setting { line, name, value });
        }
    }
    Ok(profiles)
}

/// Returns a value without its quotes and comment, or `None` if its quotes do not match.
fn unquoted(value: &str) -> Option<&str> {
    for quote in ['"', '\''] {
        if let Some(rest) = value.trim_start().strip_prefix(quote) {
            let (inside, after) = rest.split_once(quote)?;
            return is_blank(after).then_some(inside);
        }
    }
    let comment = value.match_indices(['#', ';']).find(|(start, _)| value[..*start].ends_with(char::is_whitespace));
    Some(comment.map_or(value, |(start, _)| &value[..start]).trim())
}

/// Returns whether `text` has only white space and a comment.
fn is_blank(text: &str) -> bool {
    matches!(text.trim_start().chars().next(), None | Some('#' | ';'))
}
