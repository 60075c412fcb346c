//! The `Host` header of HTTP requests.

use std::net::IpAddr;

/// Returns the name or IP address in a `Host` header, without the port.
#[must_use]
pub fn host_name(host: &str) -> &str {
    let is_port = |port: &str| port.bytes().all(|byte| byte.is_ascii_digit());
    let name = match host.rsplit_once(':') {
        // In an IPv6 address without brackets, the last colon does not start a port.
        Some((name, port)) if is_port(port) && (!name.contains(':') || name.ends_with(']')) => name,
        _ => host,
    };
    name.trim_matches(['[', ']'])
}

/// Checks the `Host` header to prevent DNS rebinding, in which a website points its own name at this address to call
/// the broker. Allows IP addresses, names without a dot, and the names in the config `console_allowed_hosts`.
#[must_use]
pub fn is_allowed_host(host: &str, allowed_hosts: &[String]) -> bool {
    let name = host_name(host);
    name.parse::<IpAddr>().is_ok()
        || !name.contains('.')
        || allowed_hosts.iter().any(|allowed| name.trim_end_matches('.').eq_ignore_ascii_case(allowed))
}
