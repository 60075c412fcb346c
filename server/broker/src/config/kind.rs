//! The types and bounds of config values.

use std::fmt;

/// The type and bounds of a config's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A whole number.
    Number {
        /// The smallest allowed value.
        min: u64,
        /// The largest allowed value.
        max: u64,
    },
    /// `true` or `false`.
    Flag,
    /// The path of a directory.
    Path,
    /// An address to bind, `ip:port`; port 0 binds a free port.
    SocketAddress,
    /// An address to connect to, `host:port`.
    HostPort,
    /// The address of a trace collector, `http://host:port`.
    CollectorUrl,
    /// Addresses to connect to, `host:port,...`.
    HostPorts,
    /// Host names without ports, `name,...`.
    HostNames,
    /// A word of at most 64 characters.
    Word,
    /// The URL that receives alerts, over HTTP or HTTPS. It may hold a secret and is never shown.
    WebhookUrl,
    /// The path of a file.
    File,
    /// Any text.
    Text,
    /// `off`, `optional` or `required`.
    TlsMode,
    /// Addresses of listeners, `name=host:port,...`.
    NamedAddresses,
    /// A TOML table of issuers of JWTs, by name.
    JwtIssuers,
    /// Origins of web pages, `scheme://host[:port],...`.
    WebOrigins,
    /// IP addresses or networks, `address[/bits],...`.
    Networks,
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Number { min, max } => write!(f, "a whole number from {min} to {max}"),
            Self::Flag => f.write_str("true or false"),
            Self::Path => f.write_str("the path of a directory"),
            Self::SocketAddress => {
                f.write_str("an address such as 127.0.0.1:7420 or [::1]:7420; a port alone means 127.0.0.1")
            }
            Self::HostPort => f.write_str("an address such as broker-1:7420 or [::1]:7420"),
            Self::CollectorUrl => f.write_str("an address such as http://127.0.0.1:4317"),
            Self::HostPorts => f.write_str("addresses such as broker-1:7420,broker-2:7420"),
            Self::HostNames => f.write_str("host names without ports, such as console.example.org,tidelog.example.org"),
            Self::WebOrigins => {
                f.write_str("origins without paths or wildcards, such as https://example.org,http://localhost:3000")
            }
            Self::Networks => f.write_str("IP addresses or networks, such as 127.0.0.1,10.0.3.0/24"),
            Self::Word => f.write_str("a word of at most 64 characters"),
            Self::WebhookUrl => f.write_str("an address such as https://monitor/alerts"),
            Self::File => f.write_str("the path of a file"),
            Self::Text => f.write_str("a text"),
            Self::TlsMode => f.write_str("off, optional or required"),
            Self::NamedAddresses => f.write_str("up to 8 names with addresses, such as outside=10.0.0.1:9092"),
            Self::JwtIssuers => f.write_str("a table with a table for each issuer"),
        }
    }
}

/// A row of the table of configs.
#[derive(Debug)]
pub(super) struct Row {
    pub(super) key: &'static str,
    /// The type and bounds of the value, and the unit of a number.
    pub(super) kind: (Kind, Option<&'static str>),
    /// The default value as text; `None` if the config has no default.
    pub(super) default: Option<&'static str>,
    pub(super) description: &'static str,
}
