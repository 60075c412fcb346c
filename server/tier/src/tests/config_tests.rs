//! Settings as operators type them.

use super::scripted::config;
use crate::{Credentials, Location, OpenError, ParseLocationError, StoreConfig};

#[test]
fn locations_are_normalized_or_refused() {
    let cases = [
        ("s3://logs/", Ok("s3://logs")),
        (" S3://my.logs/a/b/ ", Ok("s3://my.logs/a/b")),
        ("file:///mnt/cold%20tier", Ok("/mnt/cold tier")),
        ("./tier:1", Ok("./tier:1")),
        ("", Err(ParseLocationError::Scheme)),
        ("s3:/logs", Err(ParseLocationError::Scheme)),
        ("https://localhost/logs", Err(ParseLocationError::Scheme)),
        ("s3://", Err(ParseLocationError::Bucket)),
        ("s3://id:secret@logs", Err(ParseLocationError::Bucket)),
        ("s3://logs/a//b", Err(ParseLocationError::Prefix)),
        ("s3://logs/a?region=b", Err(ParseLocationError::Prefix)),
        ("file://mnt/tier", Err(ParseLocationError::Path)),
        ("~/tier", Err(ParseLocationError::Path)),
    ];
    for (text, expected) in cases {
        assert_eq!(
            text.parse::<Location>().map(|location| location.to_string()),
            expected.map(str::to_owned),
            "{text}"
        );
    }
}

#[test]
fn sources_of_credentials_print_as_they_are_written() {
    for text in ["environment", "file:/etc/keys", "web-identity", "container", "instance"] {
        assert_eq!(text.parse::<Credentials>().unwrap().to_string(), text);
    }
    for text in ["", "file:", "/etc/keys"] {
        assert!(text.parse::<Credentials>().is_err(), "{text}");
    }
}

#[test]
fn malformed_endpoints_and_regions_are_refused() {
    for endpoint in ["", "localhost:9000", "http://id:secret@localhost", "http://localhost?a"] {
        assert_eq!(config(endpoint, Credentials::Environment).checked_endpoint(), Err(OpenError::Endpoint));
    }
    let config = StoreConfig { region: Some("eu west".into()), ..config("http://localhost", Credentials::Environment) };
    assert_eq!(config.checked_region(), Err(OpenError::Region));
}

#[test]
fn tls_is_needed_for_the_store_or_for_its_credentials() {
    let plain = config("http://localhost", Credentials::Environment);
    assert!(!plain.needs_tls());
    assert!(config("HTTPS://localhost", Credentials::Environment).needs_tls());
    assert!(config("http://localhost", Credentials::WebIdentity).needs_tls());
    assert!(StoreConfig { endpoint: None, ..plain.clone() }.needs_tls());
    assert!(!StoreConfig { endpoint: None, location: Location::Directory("tier".into()), ..plain }.needs_tls());
}
