//! Checks the address of a broker, as a user has written it.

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

/// Returns the reason why an address is refused.
pub(crate) fn fault(address: &str) -> Option<AddressFault> {
    normal(address.trim_matches([',', ' '])).err()
}

/// Converts one address to `host:port`.
pub(crate) fn normal(address: &str) -> Result<String, AddressFault> {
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
