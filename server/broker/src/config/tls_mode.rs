//! The values of the config `tls`.

use std::fmt;

/// Whether a broker uses TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TlsMode {
    /// Only plaintext.
    Off,
    /// Both on the same ports, while a cluster and its clients migrate.
    Optional,
    /// Only TLS, except for health checks.
    Required,
}

impl TlsMode {
    pub(super) fn from_name(name: &str) -> Option<Self> {
        [Self::Off, Self::Optional, Self::Required]
            .into_iter()
            .find(|mode| name.eq_ignore_ascii_case(&mode.to_string()))
    }
}

impl fmt::Display for TlsMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Off => "off",
            Self::Optional => "optional",
            Self::Required => "required",
        })
    }
}
