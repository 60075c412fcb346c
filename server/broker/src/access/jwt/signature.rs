//! Checks the signatures of JWTs. Exists only for the targets that `graviola` supports.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use graviola::hashing::Sha256;
use graviola::signing::{ecdsa, eddsa, rsa};
use serde_json::Value;

use super::Verify;

/// Returns the algorithm of a JSON Web Key, and the check of its signatures; `None` if the key is not supported.
pub(super) fn verifier(key: &Value) -> Option<(&'static str, Verify)> {
    let bytes = |name: &str| BASE64.decode(key[name].as_str()?.trim_end_matches('=')).ok();
    let verifier: (_, Verify) = match (key["kty"].as_str()?, key["crv"].as_str()) {
        ("RSA", _) => {
            let numbers = [integer(&bytes("n")?)?, integer(&bytes("e")?)?].concat();
            let key = rsa::VerifyingKey::from_pkcs1_der(&der(0x30, &numbers)?).ok()?;
            ("RS256", Box::new(move |message, signature| key.verify_pkcs1_sha256(signature, message).is_ok()))
        }
        ("EC", Some("P-256")) => {
            let point = [vec![4], bytes("x")?, bytes("y")?].concat();
            let key = ecdsa::VerifyingKey::<ecdsa::P256>::from_x962_uncompressed(&point).ok()?;
            ("ES256", Box::new(move |message, signature| key.verify::<Sha256>(&[message], signature).is_ok()))
        }
        ("OKP", Some("Ed25519")) => {
            let key = eddsa::Ed25519VerifyingKey::from_bytes(&bytes("x")?).ok()?;
            ("EdDSA", Box::new(move |message, signature| key.verify(signature, message).is_ok()))
        }
        _ => return None,
    };
    Some(verifier)
}

/// Encodes an unsigned big-endian number in DER.
fn integer(number: &[u8]) -> Option<Vec<u8>> {
    let number = &number[number.iter().position(|byte| *byte != 0)?..];
    der(0x02, &[&[0][..usize::from(number[0] >> 7)], number].concat())
}

/// Encodes a value of less than 64 KiB in DER.
fn der(tag: u8, value: &[u8]) -> Option<Vec<u8>> {
    let head = match u16::try_from(value.len()).ok()?.to_be_bytes() {
        [0, low @ ..0x80] => vec![tag, low],
        [0, low] => vec![tag, 0x81, low],
        [high, low] => vec![tag, 0x82, high, low],
    };
    Some([&head, value].concat())
}
