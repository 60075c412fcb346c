//! Parses user-supplied broker addresses.

use crate::CallError;
use crate::address::normal;

/// Parses `host:port[,host:port...]`. IPv6 addresses need brackets. The scheme and a trailing slash are removed, and a
/// missing port becomes 7420.
pub(crate) fn parse(addresses: &str) -> Result<Vec<String>, CallError> {
    let refused = |address: &str| CallError::Address { address: address.to_owned() };
    let parts = addresses.split(',').map(str::trim).filter(|address| !address.is_empty());
    let parsed: Vec<String> =
        parts.map(|part| normal(part).map_err(|_| refused(part))).collect::<Result<_, CallError>>()?;
    if parsed.is_empty() { Err(refused(addresses)) } else { Ok(parsed) }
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
