//! Addresses and rack of a broker.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

/// The address that a broker advertises: `host:port`, with an IPv6 address in brackets.
///
/// The host is not resolved. It must not contain whitespace, control characters or a user name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Address(String);

impl Address {
    /// Maximum length: a host name of 253 bytes, brackets, and a port.
    pub const BYTES_MAX: usize = 261;

    /// Validates and creates an address.
    ///
    /// # Errors
    /// Fails if the format is invalid or the port is 0.
    pub fn new(address: impl Into<String>) -> Result<Self, AddressError> {
        let address = address.into();
        if address.len() > Self::BYTES_MAX {
            return Err(AddressError::TooLong { bytes: address.len() });
        }
        let (host, port) = address.rsplit_once(':').ok_or(AddressError::NoPort)?;
        let is_port = port.bytes().all(|byte| byte.is_ascii_digit()) && port.parse().is_ok_and(|port: u16| port != 0);
        if !is_port {
            return Err(AddressError::Port);
        }
        let in_brackets = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
        let is_host = match in_brackets {
            Some(inner) => inner.parse::<std::net::Ipv6Addr>().is_ok(),
            None => !host.is_empty() && host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte)),
        };
        if is_host { Ok(Self(address)) } else { Err(AddressError::Host) }
    }

    /// Returns the address as text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the host name or IP address, without brackets.
    #[must_use]
    pub fn host(&self) -> &str {
        self.0.rsplit_once(':').map_or("", |(host, _)| host).trim_matches(['[', ']'])
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl FromStr for Address {
    type Err = AddressError;

    fn from_str(address: &str) -> Result<Self, Self::Err> {
        Self::new(address)
    }
}

/// Error from an invalid address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AddressError {
    /// The address exceeds [`Address::BYTES_MAX`].
    #[error("address has {bytes} bytes, maximum is {max}", max = Address::BYTES_MAX)]
    TooLong {
        /// Length of the address.
        bytes: usize,
    },
    /// There is no `:` before a port.
    #[error("address has no port, expected host:port")]
    NoPort,
    /// The part after the last `:` is not a port from 1 to 65535.
    #[error("port is not a number from 1 to 65535")]
    Port,
    /// The host is empty, or neither a name nor an IP address.
    #[error("host is neither a name nor an IP address; write IPv6 addresses in brackets")]
    Host,
}

/// The addresses that a broker advertises for its extra listeners.
pub type ListenerAddresses = BTreeMap<ListenerName, Address>;

/// The name of an extra listener: 1 to 32 characters from `a-z 0-9 _ -`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ListenerName(String);

impl ListenerName {
    /// Maximum length of a name.
    pub const BYTES_MAX: usize = 32;

    /// Validates a name; `None` if it is invalid.
    #[must_use]
    pub fn new(name: String) -> Option<Self> {
        let is_name = name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_' | b'-'));
        (is_name && (1..=Self::BYTES_MAX).contains(&name.len())).then_some(Self(name))
    }
}

impl fmt::Display for ListenerName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The rack or availability zone of a broker: 1 to 64 characters from `A-Z a-z 0-9 . _ -`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Rack(String);

impl Rack {
    /// Maximum length of a name.
    pub const BYTES_MAX: usize = 64;

    /// Validates and creates a rack name.
    ///
    /// # Errors
    /// Fails unless the name has 1 to 64 characters from `A-Z a-z 0-9 . _ -`.
    pub fn new(rack: impl Into<String>) -> Result<Self, RackError> {
        let rack = rack.into();
        let is_name = rack.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte));
        if is_name && (1..=Self::BYTES_MAX).contains(&rack.len()) { Ok(Self(rack)) } else { Err(RackError) }
    }

    /// Returns the name.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for Rack {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Error from an invalid rack name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("rack is not 1 to {max} characters from A-Z a-z 0-9 . _ -", max = Rack::BYTES_MAX)]
pub struct RackError;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_requires_a_host_and_a_port() {
        for address in ["127.0.0.1:7420", "broker-1.example.org:1", "[::1]:65535", "a_b:80"] {
            assert_eq!(Address::new(address).unwrap().as_str(), address);
        }
        for (address, error) in [
            ("", AddressError::NoPort),
            ("localhost", AddressError::NoPort),
            ("localhost:", AddressError::Port),
            ("localhost:0", AddressError::Port),
            ("localhost:65536", AddressError::Port),
            ("localhost:+80", AddressError::Port),
            (":80", AddressError::Host),
            ("::1:80", AddressError::Host),
            ("[::1:80", AddressError::Host),
            ("[nonsense]:80", AddressError::Host),
            ("a b:80", AddressError::Host),
            ("user@host:80", AddressError::Host),
            ("http://host:80", AddressError::Host),
        ] {
            assert_eq!(Address::new(address), Err(error), "{address}");
        }
        assert_eq!(Address::new("x".repeat(262)), Err(AddressError::TooLong { bytes: 262 }));
    }

    #[test]
    fn rack_allows_only_short_names_of_safe_characters() {
        assert_eq!(Rack::new("eu-west_1.a").unwrap().as_str(), "eu-west_1.a");
        for rack in ["", "a b", "ä", &"x".repeat(65)] {
            assert_eq!(Rack::new(rack), Err(RackError), "{rack}");
        }
    }
}
