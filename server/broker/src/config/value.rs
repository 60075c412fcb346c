//! Parsers from config text to the types that a broker uses.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use ipnet::IpNet;
use tidelog_proto::security::host::host_name;
use tidelog_raft::metadata::{Address, AddressError, Rack};
use tidelog_tier::{ParseCredentialsError, ParseLocationError};

use crate::config::WebhookError;

/// URL schemes that are stripped from addresses, because users often paste a whole URL.
const URL_PREFIXES: [&str; 2] = ["http://", "grpc://"];

/// Why a value is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ValueProblem {
    /// The value has the wrong type or is out of bounds; [`Kind`](super::Kind) describes what is valid.
    #[error("it has another form")]
    Kind,
    /// The address is malformed.
    #[error("{0}")]
    Address(AddressError),
    /// The listen address is a host name, not an IP address.
    #[error(
        "a broker listens at an IP address of its machine, at localhost, or at 0.0.0.0 for all interfaces; \
         to set the host name that clients connect to, use the config advertise"
    )]
    ListenName,
    /// The advertised address is a wildcard address, such as `0.0.0.0`.
    #[error(
        "it stands for all interfaces, and clients on other machines would connect to themselves; \
         name a host or an address that they reach"
    )]
    EveryInterface,
    /// The URL requires TLS.
    #[error("brokers do not support TLS; write http:// and the address of a local proxy that adds TLS")]
    Tls,
    /// The rack's name is malformed.
    #[error("a rack is 1 to {max} characters out of A-Z a-z 0-9 . _ -, such as eu-west-1", max = Rack::BYTES_MAX)]
    Rack,
    /// The name of a listener is malformed, or occurs twice.
    #[error("each listener needs a name of its own, with 1 to 32 characters out of a-z 0-9 _ -")]
    ListenerName,
    /// An advertised listener does not exist.
    #[error("it has a name that extra_listen lacks")]
    UnknownListener,
    /// A listener binds all interfaces, and has no advertised address.
    #[error("a listener on all interfaces needs an address under the same name in extra_advertise")]
    Unadvertised,
    /// The webhook's URL is invalid.
    #[error("{0}")]
    Webhook(WebhookError),
    /// The path starts with `~` or a variable that is not set.
    #[error("it begins with a variable that is not set; write the absolute path")]
    Home,
    /// The place of the object store is malformed.
    #[error("{0}")]
    Store(ParseLocationError),
    /// The source of credentials is unknown.
    #[error("{ParseCredentialsError}")]
    Credentials,
}

/// Parses an address to bind: `IP:PORT`, `localhost:PORT`, or a port alone, which binds 127.0.0.1.
pub(super) fn listen_address(text: &str, default_port: u16) -> Result<SocketAddr, ValueProblem> {
    let text = without_url(text)?;
    let port = text.strip_prefix(':').unwrap_or(text);
    if !port.is_empty() && port.bytes().all(|byte| byte.is_ascii_digit()) {
        let port = port.parse().map_err(|_| ValueProblem::Address(AddressError::Port))?;
        return Ok((Ipv4Addr::LOCALHOST, port).into());
    }
    if let Ok(address) = text.parse() {
        return Ok(address);
    }
    if let Ok(ip) = text.trim_matches(['[', ']']).parse::<IpAddr>() {
        return Ok((ip, default_port).into());
    }
    let (host, port) = text.rsplit_once(':').unwrap_or((text, ""));
    let port = if port.is_empty() { Ok(default_port) } else { port.parse() };
    let port: u16 = port.map_err(|_| ValueProblem::Address(AddressError::Port))?;
    if host.eq_ignore_ascii_case("localhost") {
        return Ok((Ipv4Addr::LOCALHOST, port).into());
    }
    match Address::new(format!("{host}:1")) {
        Ok(_) => Err(ValueProblem::ListenName),
        Err(error) => Err(ValueProblem::Address(error)),
    }
}

/// Parses an address to connect to: `HOST:PORT`, or a host alone.
pub(super) fn address(text: &str, default_port: u16) -> Result<Address, ValueProblem> {
    let text = without_url(text)?;
    let with_port = match text.parse::<Ipv6Addr>() {
        Ok(ip) => format!("[{ip}]:{default_port}"),
        Err(_) if text.ends_with(']') || !text.contains(':') => format!("{text}:{default_port}"),
        Err(_) => text.to_owned(),
    };
    Address::new(with_port).map_err(ValueProblem::Address)
}

/// Parses the advertised address, which other machines must be able to reach.
pub(super) fn advertised_address(text: &str, default_port: u16) -> Result<Address, ValueProblem> {
    let address = address(text, default_port)?;
    let is_every = address.as_str().parse::<SocketAddr>().is_ok_and(|address| address.ip().is_unspecified());
    if is_every { Err(ValueProblem::EveryInterface) } else { Ok(address) }
}

/// Parses comma-separated addresses to connect to. Empty parts are skipped.
pub(super) fn addresses(text: &str, default_port: u16) -> Result<Vec<Address>, ValueProblem> {
    let parts = text.split(',').map(str::trim).filter(|part| !part.is_empty());
    let addresses = parts.map(|part| address(part, default_port)).collect::<Result<Vec<_>, _>>()?;
    if addresses.is_empty() { Err(ValueProblem::Kind) } else { Ok(addresses) }
}

/// Parses the address of a trace collector: a URL as OpenTelemetry writes it, or `HOST:PORT`.
pub(super) fn collector_address(text: &str) -> Result<Address, ValueProblem> {
    let authority = without_url(text)?.split('/').next().unwrap_or_default();
    address(authority, OTLP_PORT)
}

/// OpenTelemetry's port for gRPC.
const OTLP_PORT: u16 = 4317;

/// Parses comma-separated host names without ports, and converts them to lower case.
pub(super) fn host_names(text: &str) -> Result<Vec<String>, ValueProblem> {
    let names: Vec<String> = text.split(',').map(|name| name.trim().to_ascii_lowercase()).collect();
    if names.iter().all(|name| is_host_name(name)) { Ok(names) } else { Err(ValueProblem::Kind) }
}

/// Parses comma-separated origins, and spells them as browsers do: in lower case, without a default port or a slash.
pub(super) fn web_origins(text: &str) -> Result<Vec<String>, ValueProblem> {
    let origin = |text: &str| {
        let (scheme, host) = text.trim().trim_end_matches('/').split_once("://")?;
        let (name, default_port) = (host_name(host), if scheme == "https" { ":443" } else { ":80" });
        let is_valid = is_host_name(scheme) && (is_host_name(name) || name.parse::<IpAddr>().is_ok());
        is_valid.then(|| format!("{scheme}://{}", host.strip_suffix(default_port).unwrap_or(host)))
    };
    text.to_ascii_lowercase().split(',').map(origin).collect::<Option<_>>().ok_or(ValueProblem::Kind)
}

/// Parses comma-separated networks. An address stands for itself alone.
pub(super) fn networks(text: &str) -> Result<Vec<IpNet>, ValueProblem> {
    let network = |text: &str| match text.parse::<IpAddr>() {
        Ok(address) => Ok(address.to_canonical().into()),
        Err(_) => text.parse().map_err(|_| ValueProblem::Kind),
    };
    text.split(',').map(str::trim).map(network).collect()
}

fn is_host_name(name: &str) -> bool {
    let is_label = |label: &str| {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
        (1..=63).contains(&label.len()) && label.bytes().all(is_allowed)
    };
    name.len() <= 253 && name.split('.').all(is_label)
}

/// Strips the scheme and the trailing slash of a URL.
fn without_url(text: &str) -> Result<&str, ValueProblem> {
    if text.starts_with("https://") {
        return Err(ValueProblem::Tls);
    }
    let prefix = URL_PREFIXES.iter().find(|prefix| text.starts_with(**prefix));
    let text = prefix.map_or(text, |prefix| &text[prefix.len()..]);
    Ok(text.strip_suffix('/').unwrap_or(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listen_address_may_be_a_port_or_localhost() {
        for (text, expected) in [
            ("127.0.0.1:0", "127.0.0.1:0"),
            ("0.0.0.0:7420", "0.0.0.0:7420"),
            ("[::1]:7000", "[::1]:7000"),
            ("localhost:7000", "127.0.0.1:7000"),
            (":7000", "127.0.0.1:7000"),
            ("7000", "127.0.0.1:7000"),
            ("localhost", "127.0.0.1:7420"),
            ("10.0.0.1", "10.0.0.1:7420"),
            ("http://127.0.0.1:7000/", "127.0.0.1:7000"),
        ] {
            assert_eq!(listen_address(text, 7420).unwrap().to_string(), expected, "{text}");
        }
        for (text, problem) in [
            ("broker-1:7420", ValueProblem::ListenName),
            ("99999", ValueProblem::Address(AddressError::Port)),
            ("127.0.0.1:99999", ValueProblem::Address(AddressError::Port)),
            ("a b:7420", ValueProblem::Address(AddressError::Host)),
            ("https://localhost:7420", ValueProblem::Tls),
        ] {
            assert_eq!(listen_address(text, 7420), Err(problem), "{text}");
        }
    }

    #[test]
    fn addresses_to_connect_to_have_a_default_port() {
        for (text, expected) in [
            ("broker-1:7000", "broker-1:7000"),
            ("broker-1", "broker-1:7420"),
            ("http://broker-1:7000/", "broker-1:7000"),
            ("::1", "[::1]:7420"),
            ("[::1]", "[::1]:7420"),
            ("[::1]:7000", "[::1]:7000"),
        ] {
            assert_eq!(address(text, 7420).unwrap().as_str(), expected, "{text}");
        }
        assert_eq!(address("broker-1:x", 7420), Err(ValueProblem::Address(AddressError::Port)));
        for text in ["0.0.0.0:7420", "[::]:7420", "0.0.0.0"] {
            assert_eq!(advertised_address(text, 7420), Err(ValueProblem::EveryInterface), "{text}");
        }
    }

    #[test]
    fn collectors_are_urls_or_addresses() {
        for text in
            ["http://127.0.0.1:4317", "http://127.0.0.1:4317/", "127.0.0.1:4317", "http://127.0.0.1", "127.0.0.1"]
        {
            assert_eq!(collector_address(text).unwrap().as_str(), "127.0.0.1:4317", "{text}");
        }
        assert_eq!(collector_address("https://collector:4317"), Err(ValueProblem::Tls));
    }
}
