//! The environment variables that describe a record to the command of `--exec`.

use std::collections::BTreeMap;

use tidelog_client::{Job, TaskId};
use tidelog_command::views::text::hex;

pub(super) const HEADER_PREFIX: &str = "TIDELOG_HEADER_";

/// The limit for the key, and for all headers together. The operating system refuses to start a process with a huge
/// environment.
const BYTES_MAX: usize = 32 * 1024;

/// Returns the name and the value of each variable.
pub(super) fn variables(task: &TaskId, queue: &str, job: &Job) -> BTreeMap<String, String> {
    let record = job.record();
    let mut key = text(record.key.as_deref().unwrap_or_default());
    key.truncate(key.floor_char_boundary(BYTES_MAX));
    let (mut variables, omitted) = headers(record.headers.iter().map(|header| (header.key, header.value)));
    let facts = [
        ("QUEUE", queue.to_owned()),
        ("TASK", task.to_string()),
        ("TOPIC", record.topic.to_string()),
        ("PARTITION", record.partition.to_string()),
        ("OFFSET", record.offset.to_string()),
        ("KEY", key),
        ("ATTEMPT", job.attempt().to_string()),
        ("OMITTED_HEADERS", omitted.to_string()),
    ];
    variables.extend(facts.map(|(name, value)| (format!("TIDELOG_{name}"), value)));
    variables
}

/// Returns a variable for each header that fits, and the number of the others. Of equal names, the last one counts.
fn headers<'a>(headers: impl Iterator<Item = (&'a str, Option<&'a [u8]>)>) -> (BTreeMap<String, String>, usize) {
    let letter = |letter: char| if letter.is_ascii_alphanumeric() { letter.to_ascii_uppercase() } else { '_' };
    let name = |name: &str| HEADER_PREFIX.chars().chain(name.chars().map(letter)).collect::<String>();
    let all: BTreeMap<_, _> = headers.map(|(key, value)| (name(key), value.unwrap_or_default())).collect();
    let (mut variables, mut bytes_left, count) = (BTreeMap::new(), BYTES_MAX, all.len());
    for (name, value) in all.into_iter().filter(|(_, value)| value.len() <= BYTES_MAX) {
        let value = text(value);
        if let Some(left) = bytes_left.checked_sub(name.len() + value.len()) {
            bytes_left = left;
            variables.insert(name, value);
        }
    }
    let omitted = count - variables.len();
    (variables, omitted)
}

/// Returns text as it is. Bytes that are not UTF-8, or have a NUL that no variable can hold, become hexadecimal.
fn text(bytes: &[u8]) -> String {
    str::from_utf8(bytes).ok().filter(|text| !text.contains('\0')).map_or_else(|| hex(bytes), str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_become_variables_whatever_their_names_and_values() {
        let large = vec![b'x'; BYTES_MAX];
        let given = [
            ("trace-id", Some(&b"first"[..])),
            ("a=b\0", Some(b"$(x)\n")),
            ("large", Some(&large)),
            ("number", Some(b"\0\0\0-")),
            ("none", None),
            ("Trace.ID", Some(b"last")),
        ];
        let expected = [("A_B_", "$(x)\n"), ("NONE", ""), ("NUMBER", "0x0000002d"), ("TRACE_ID", "last")];
        let expected = expected.map(|(name, value)| (format!("{HEADER_PREFIX}{name}"), value.to_owned()));
        assert_eq!(headers(given.into_iter()), (expected.into(), 1));
    }
}
