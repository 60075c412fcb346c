//! Decodes URLs and forms, and checks the host names of requests.

use std::collections::BTreeMap;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use tidelog_client::QueueError;
use tidelog_command::views::error::RequestError;
pub(crate) use tidelog_proto::security::host::{host_name, is_allowed_host};

/// The characters that are percent-encoded in URLs.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_');

/// The fields of a form or the parameters of a URL, by name.
pub(crate) type Parameters = BTreeMap<String, String>;

/// Returns the trimmed value of a field; empty if the field is missing.
pub(crate) fn field<'a>(parameters: &'a Parameters, name: &str) -> &'a str {
    parameters.get(name).map_or_default(String::as_str).trim()
}

/// Parses a field; `None` if it is empty.
pub(crate) fn optional<T, E: ToString>(
    fields: &Parameters,
    name: &'static str,
    parse: impl FnOnce(&str) -> Result<T, E>,
) -> Result<Option<T>, FieldError> {
    let text = Some(field(fields, name)).filter(|text| !text.is_empty());
    text.map(parse).transpose().map_err(|error| FieldError::new(name, error))
}

/// Parses the form field `configs`, which holds one `key=value` per line.
pub(crate) fn configs(fields: &Parameters) -> Result<Vec<(&str, &str)>, FieldError> {
    let lines = field(fields, "configs").lines().filter(|line| !line.trim().is_empty());
    let configs = lines.map(|line| match line.split_once('=') {
        Some((key, value)) => Ok((key.trim(), value.trim())),
        None => Err(FieldError::new("configs", format!("{line:?} has no =; write key=value"))),
    });
    configs.collect()
}

/// Parses fields such as `a=1&b=x+y%21`. A name without `=` is ignored.
pub(crate) fn parameters(query: &str) -> Parameters {
    let pairs = query.split('&').filter(|pair| pair.contains('='));
    pairs.flat_map(|pair| form_urlencoded::parse(pair.as_bytes()).into_owned()).collect()
}

/// Returns the decoded parts of a path, without empty ones.
pub(crate) fn path_parts(path: &str) -> Vec<String> {
    path.split('/').filter(|part| !part.is_empty()).map(decoded).collect()
}

/// Decodes escapes such as `%21`. An invalid escape is kept as text.
fn decoded(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}

/// Escapes a text for a URL.
pub(crate) fn encoded(text: &str) -> String {
    utf8_percent_encode(text, ESCAPED).to_string()
}

/// The error of a rejected form.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FieldError {
    /// The field that causes the error; empty if no single field does.
    pub(crate) field: &'static str,
    pub(crate) message: String,
}

impl FieldError {
    pub(crate) fn new(field: &'static str, message: impl ToString) -> Self {
        Self { field, message: message.to_string() }
    }

    /// Returns an error about the form as a whole rather than about one field.
    pub(crate) fn form(message: impl ToString) -> Self {
        Self::new("", message)
    }
}

impl From<QueueError> for FieldError {
    fn from(error: QueueError) -> Self {
        Self::form(RequestError::from(error))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_of_browsers_are_decoded() {
        let read = parameters("from=-50&filter=key+%3D%3D+%22a%26b%22&odd=%zz%4");
        assert_eq!((read["from"].as_str(), read["filter"].as_str()), ("-50", "key == \"a&b\""));
        assert_eq!(read["odd"], "%zz%4");
        assert_eq!(parameters("a=1&a=2&a&dry_run"), Parameters::from([("a".to_owned(), "2".to_owned())]));
        assert_eq!(decoded(&encoded("a b/ü%")), "a b/ü%");
        assert_eq!(path_parts("/groups/a%2Fb/"), ["groups", "a/b"]);
        assert!(path_parts("/").is_empty());
    }

    #[test]
    fn only_local_and_allowed_host_names_are_accepted() {
        let allowed = ["console.corp".to_owned()];
        for host in
            ["127.0.0.1:7421", "[::1]:7421", "localhost:7421", "broker1", "::1", "", "Console.corp:80", "console.corp."]
        {
            assert!(is_allowed_host(host, &allowed), "{host}");
        }
        for host in ["evil.example:7421", "127.0.0.1.evil.example", "console.corp.evil.example", "x.console.corp"] {
            assert!(!is_allowed_host(host, &allowed), "{host}");
        }
        assert!(!is_allowed_host("console.corp", &[]));
    }
}
