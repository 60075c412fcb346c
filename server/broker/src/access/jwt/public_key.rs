//! A JSON Web Key, and the check of its signatures.

use std::collections::BTreeSet;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use jsonwebtoken::crypto::JwtVerifier;
use jsonwebtoken::{Algorithm, DecodingKey};
use parking_lot::Mutex;
use serde_json::Value;
use tidelog_proto::security::crypto::sha256;

use super::fingerprint;

/// The lengths of accepted RSA keys, 2048 to 8192 bits. Shorter ones can be broken.
const MODULUS_BYTES: std::ops::RangeInclusive<usize> = 256..=1024;

/// How many tokens a key remembers.
const VERIFIED_MAX: usize = 10_000;

#[derive(Debug)]
pub(super) struct PublicKey {
    pub(super) id: Option<String>,
    /// Tells the key apart from a later one with the same ID.
    pub(super) fingerprint: u64,
    pub(super) algorithm: Algorithm,
    key: DecodingKey,
    /// The hashes of tokens with a valid signature. A client sends its token with every request.
    verified: Mutex<BTreeSet<[u8; 32]>>,
}

impl PublicKey {
    /// Reads a JSON Web Key; `None` if it is not for signatures by a supported algorithm.
    pub(super) fn read(jwk: &Value) -> Option<Self> {
        use Algorithm::{ES256, ES384, EdDSA, PS256, PS384, PS512, RS256, RS384, RS512};
        let field = |name: &str| Some(jwk[name].as_str()?.trim_end_matches('='));
        let bytes = |name: &str| BASE64.decode(field(name)?).ok();
        // A key that names no algorithm has the first of its kind.
        let (key, algorithms): (_, &[Algorithm]) = match (field("kty")?, field("crv")) {
            ("RSA", _) if is_strong_rsa(&bytes("n")?, &bytes("e")?) => (
                DecodingKey::from_rsa_components(field("n")?, field("e")?),
                &[RS256, RS384, RS512, PS256, PS384, PS512],
            ),
            ("EC", Some("P-256")) => (DecodingKey::from_ec_components(field("x")?, field("y")?), &[ES256]),
            ("EC", Some("P-384")) => (DecodingKey::from_ec_components(field("x")?, field("y")?), &[ES384]),
            // The library panics on a shorter key.
            ("OKP", Some("Ed25519")) if bytes("x")?.len() == 32 => {
                (DecodingKey::from_ed_components(field("x")?), &[EdDSA])
            }
            _ => return None,
        };
        let key = key.ok()?;
        let algorithm = field("alg").map_or(Ok(algorithms[0]), str::parse).ok()?;
        if !algorithms.contains(&algorithm) || jwk["use"] == "enc" {
            return None;
        }
        verifier(algorithm, &key)?;
        Some(Self {
            id: jwk["kid"].as_str().map(str::to_owned),
            fingerprint: fingerprint(
                &["n", "e", "x", "y"].map(|name| jwk[name].as_str().unwrap_or_default()).join("."),
            ),
            algorithm,
            key,
            verified: Mutex::default(),
        })
    }

    /// Checks the signature of a token.
    pub(super) fn has_signed(&self, token: &str) -> bool {
        let hash = sha256(token.as_bytes());
        if self.verified.lock().contains(&hash) {
            return true;
        }
        if self.verify(token).is_none() {
            return false;
        }
        let mut verified = self.verified.lock();
        if verified.len() >= VERIFIED_MAX {
            verified.clear();
        }
        verified.insert(hash);
        true
    }

    fn verify(&self, token: &str) -> Option<()> {
        let (signed, signature) = token.rsplit_once('.')?;
        verifier(self.algorithm, &self.key)?.verify(signed.as_bytes(), &BASE64.decode(signature).ok()?).ok()
    }
}

#[cfg(feature = "jwt")]
fn verifier(algorithm: Algorithm, key: &DecodingKey) -> Option<Box<dyn JwtVerifier>> {
    // The library's own choice of a provider panics if a program that embeds the broker enables a second one.
    (jsonwebtoken::crypto::rust_crypto::DEFAULT_PROVIDER.verifier_factory)(&algorithm, key).ok()
}

#[cfg(not(feature = "jwt"))]
fn verifier(_: Algorithm, _: &DecodingKey) -> Option<Box<dyn JwtVerifier>> {
    None
}

/// Checks the big-endian numbers of an RSA key. The library does so only with each signature.
fn is_strong_rsa(modulus: &[u8], exponent: &[u8]) -> bool {
    let length = |number: &[u8]| number.iter().skip_while(|byte| **byte == 0).count();
    let is_odd = |number: &[u8]| number.last().is_some_and(|byte| byte % 2 == 1);
    let is_one = length(exponent) == 1 && exponent.ends_with(&[1]);
    MODULUS_BYTES.contains(&length(modulus)) && is_odd(modulus) && length(exponent) <= 4 && is_odd(exponent) && !is_one
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn weak_and_malformed_keys_and_foreign_algorithms_are_ignored() {
        let algorithm = |jwk: Value| PublicKey::read(&jwk).map(|key| key.algorithm);
        let rsa = |bytes: usize, alg: Option<&str>| {
            algorithm(json!({"kty": "RSA", "n": BASE64.encode(vec![0xff; bytes]), "e": "AQAB", "alg": alg}))
        };
        assert_eq!(rsa(256, None), Some(Algorithm::RS256));
        assert_eq!(rsa(256, Some("PS512")), Some(Algorithm::PS512));
        assert_eq!(rsa(256, Some("HS256")), None);
        assert_eq!(rsa(128, None), None);
        assert_eq!([1, 2, 3].map(|exponent| is_strong_rsa(&[0xff; 256], &[exponent])), [false, false, true]);
        assert_eq!(algorithm(json!({"kty": "oct", "k": "AQAB", "alg": "HS256"})), None);
        assert_eq!(algorithm(json!({"kty": "OKP", "crv": "Ed25519", "x": "AQAB"})), None);
        assert_eq!(algorithm(json!({"kty": "EC", "crv": "P-256", "x": "AQAB", "y": "AQAB"})), None);
    }
}
