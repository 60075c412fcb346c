//! Parses user-supplied broker addresses.

use crate::CallError;

/// The port that is used if an address has none.
const DEFAULT_PORT: u16 = 7420;

/// The reason why an address is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum AddressFault {
    #[error("no address; expected, for example, 127.0.0.1:7420")]
    Empty,
    #[error("https:// needs the feature tls of tidelog-client")]
    Tls,
    #[error("addresses are separated by commas")]
    Separator,
    /// The address contains a path, a user name or another part of a URL.
    #[error("only host and port are allowed, such as 127.0.0.1:7420")]
    Url,
    #[error("the host is missing, as in 127.0.0.1:7420")]
    Host,
    #[error("an IPv6 address needs brackets, such as [::1]:7420")]
    Brackets,
    #[error("the port must be a number from 1 to 65535")]
    Port,
}

/// Parses `host:port[,host:port...]`. IPv6 addresses need brackets. The scheme and a trailing slash are removed, and a
/// missing port becomes 7420.
pub(crate) fn parse(addresses: &str) -> Result<Vec<String>, CallError> {
    let refused = |address: &str| CallError::Address { address: address.to_owned() };
    let parts = addresses.split(',').map(str::trim).filter(|address| !address.is_empty());
    let parsed: Vec<String> =
        parts.map(|part| normal(part).map_err(|_| refused(part))).collect::<Result<_, CallError>>()?;
    if parsed.is_empty() { Err(refused(addresses)) } else { Ok(parsed) }
}

/// Returns the reason why [`parse`] refuses an address.
pub(crate) fn fault(address: &str) -> Option<AddressFault> {
    normal(address.trim_matches([',', ' '])).err()
}

/// Converts one address to `host:port`.
fn normal(address: &str) -> Result<String, AddressFault> {
    if address.is_empty() {
        return Err(AddressFault::Empty);
    }
    let is_scheme = |scheme: &str| address.get(..scheme.len()).is_some_and(|start| start.eq_ignore_ascii_case(scheme));
    if is_scheme("https://") && !cfg!(feature = "tls") {
        return Err(AddressFault::Tls);
    }
    let address = ["http://", "https://"]
        .into_iter()
        .find(|scheme| is_scheme(scheme))
        .map_or(address, |scheme| &address[scheme.len()..]);
    let address = address.strip_suffix('/').unwrap_or(address);
    if address.contains([';', '|']) || address.contains(char::is_whitespace) {
        return Err(AddressFault::Separator);
    }
    if address.contains(['/', '@', '?', '#']) {
        return Err(AddressFault::Url);
    }
    let (host, port) = match address.rfind(']') {
        Some(end) if address.starts_with('[') => match &address[end + 1..] {
            "" => (address, None),
            port => (&address[..=end], Some(port.strip_prefix(':').ok_or(AddressFault::Port)?)),
        },
        _ => match address.split_once(':') {
            Some((_, port)) if port.contains(':') => return Err(AddressFault::Brackets),
            Some((host, port)) => (host, Some(port)),
            None => (address, None),
        },
    };
    let is_port = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
    if host.is_empty() || is_port(host) {
        return Err(AddressFault::Host);
    }
    match port.map_or(Ok(DEFAULT_PORT), str::parse) {
        Ok(port) if port != 0 => Ok(format!("{host}:{port}")),
        _ => Err(AddressFault::Port),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_parsed_as_users_write_them() {
        for (text, addresses) in [
            ("a:1", &["a:1"][..]),
            ("a:1, [::1]:2,", &["a:1", "[::1]:2"]),
            ("localhost", &["localhost:7420"]),
            ("[::1]", &["[::1]:7420"]),
            ("http://a:1/", &["a:1"]),
            ("HTTP://a", &["a:7420"]),
            ("a:1,b", &["a:1", "b:7420"]),
        ] {
            assert_eq!(parse(text), Ok(addresses.iter().map(|&address| address.to_owned()).collect()), "{text:?}");
        }
    }

    #[test]
    fn errors_name_the_wrong_part_of_an_address() {
        for (text, wrong) in [
            ("", "no address"),
            (",", "no address"),
            ("a:1;b:2", "commas"),
            ("a:1 b:2", "commas"),
            ("http://a:1/topics", "only host and port"),
            ("me@a:1", "only host and port"),
            (":1", "the host"),
            ("7420", "the host"),
            ("::1:2", "brackets"),
            ("[::1]2", "the port"),
            ("a:", "the port"),
            ("a:0", "the port"),
            ("a:99999", "the port"),
            ("a:1,b:x", "\"b:x\": the port"),
        ] {
            let error = parse(text).expect_err(text).to_string();
            assert!(error.contains(wrong), "{text:?}: {error}");
        }
    }
}
