//! Verifies JSON Web Tokens (RFC 7519) by the public keys of their issuer.
//!
//! The key decides about the algorithm, never the token. Issuer, audience and expiry are mandatory.

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use graviola::hashing::Sha256;
use graviola::signing::{ecdsa, eddsa, rsa};
use parking_lot::Mutex;
use serde_json::Value;
use tidelog_proto::security::crypto::sha256;
use tidelog_proto::sorted_map::SortedMap;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::claims::Claims;
use crate::config::BrokerConfig;

/// The tolerated difference between the clocks of issuer and broker, in milliseconds.
const SKEW_MS: i64 = 60_000;

/// How long a key counts as unknown after it was missed, if a fetch since then has not brought it.
const UNKNOWN_FOR: Duration = Duration::from_secs(60);

/// The maximum number of missed keys that are remembered.
const MISSED_MAX: usize = 1000;

/// The public keys of the issuer.
#[derive(Debug, Default)]
pub struct JwtKeys {
    /// Replaced by each successful fetch.
    keys: ArcSwap<Vec<PublicKey>>,
    fetches: Mutex<Fetches>,
    /// Wakes the task that fetches the keys.
    pub wanted: Notify,
    /// Wakes the streams that depend on a key.
    replaced: Notify,
}

#[derive(Debug, Default)]
struct Fetches {
    /// When the last successful fetch began.
    began_at: Option<Instant>,
    /// Why the last fetch has failed, if it has.
    error: Option<String>,
    /// When each unknown key was first missed, by the fingerprint of its ID.
    missed_at: SortedMap<u64, Instant>,
}

/// Why a token is not accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum JwtError {
    /// Holds the reason for the audit log.
    Invalid(&'static str),
    /// The key is unknown, but the broker's keys may be outdated.
    Fetching,
}

type Verify = Box<dyn Fn(&[u8], &[u8]) -> bool + Send + Sync>;

struct PublicKey {
    id: Option<String>,
    /// Tells the key apart from a later one with the same ID.
    fingerprint: u64,
    algorithm: &'static str,
    /// Checks the signature (second argument) of a message.
    verify: Verify,
}

impl JwtKeys {
    /// Replaces the keys with those of a JSON Web Key Set (RFC 7517), whose fetch began at `began_at`. After a
    /// failure, the last good keys stay.
    ///
    /// # Errors
    /// The fetch has failed, or the set has no usable key.
    pub fn replace(&self, fetched: Result<Vec<u8>, String>, began_at: Instant) -> Result<(), String> {
        let keys = fetched.and_then(|bytes| {
            let text = bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&bytes);
            let set: Value = serde_json::from_slice(text).map_err(|error| format!("not JSON in UTF-8: {error}"))?;
            let keys: Vec<_> = set["keys"].as_array().into_iter().flatten().filter_map(PublicKey::read).collect();
            if keys.is_empty() { Err("\"keys\" has no key for RS256, ES256 or EdDSA".to_owned()) } else { Ok(keys) }
        });
        let replaced = keys.map(|keys| self.keys.store(Arc::new(keys)));
        self.replaced.notify_waiters();
        let mut fetches = self.fetches.lock();
        fetches.error = replaced.clone().err();
        if replaced.is_ok() {
            fetches.began_at = Some(began_at);
        }
        replaced
    }

    /// Describes the failure of the last fetch, if it has failed.
    pub fn problem(&self) -> Option<String> {
        let (error, has_keys) = (self.fetches.lock().error.clone()?, !self.keys.load().is_empty());
        let effect = if has_keys { "the broker misses new and withdrawn keys" } else { "no JWT can be checked" };
        Some(format!("jwt_keys cannot be read, so {effect}: {error}"))
    }

    /// Checks whether the issuer still publishes the key with this fingerprint.
    pub(super) fn has(&self, fingerprint: u64) -> bool {
        self.keys.load().iter().any(|key| key.fingerprint == fingerprint)
    }

    /// Waits until the issuer no longer publishes a key.
    pub(super) async fn withdrawn(&self, fingerprint: u64) {
        loop {
            let replaced = self.replaced.notified();
            if !self.has(fingerprint) {
                return;
            }
            replaced.await;
        }
    }

    /// Returns the claims of a token, when the token expires, and the fingerprint of its key.
    pub(crate) fn verify(
        &self,
        token: &str,
        config: &BrokerConfig,
        now_ms: i64,
    ) -> Result<(Claims, i64, u64), JwtError> {
        let (issuer, audience) =
            config.jwt_issuer.as_ref().zip(config.jwt_audience.as_ref()).ok_or(invalid("the token is unknown"))?;
        let (claims, key) = self.signed_claims(token)?;
        let is_meant = |value: &Value| value.as_str() == Some(audience);
        let has_audience =
            claims["aud"].as_array().map_or_else(|| is_meant(&claims["aud"]), |all| all.iter().any(is_meant));
        if claims["iss"].as_str() != Some(issuer) || !has_audience {
            return Err(invalid("the JWT has another issuer or audience"));
        }
        let time_ms = |claim: &str| {
            let seconds = Duration::try_from_secs_f64(claims[claim].as_f64()?).ok()?;
            i64::try_from(seconds.as_millis()).ok()
        };
        let expires_ms = time_ms("exp").ok_or(invalid("the JWT has no expiry"))?.saturating_add(SKEW_MS);
        if !claims["nbf"].is_null() && time_ms("nbf").is_none_or(|from_ms| from_ms > now_ms.saturating_add(SKEW_MS)) {
            return Err(invalid("the JWT is not valid yet"));
        }
        let claims = Claims::read(&claims, &config.jwt_user_claim, config.jwt_roles_claim.as_deref());
        Ok((claims.ok_or(invalid("the JWT has no valid claim for jwt_user_claim"))?, expires_ms, key))
    }

    /// Checks the signature, and returns the claims and the fingerprint of the key.
    fn signed_claims(&self, token: &str) -> Result<(Value, u64), JwtError> {
        let malformed = invalid("the token is not a JWT");
        let json = |part: &str| serde_json::from_slice::<Value>(&BASE64.decode(part).ok()?).ok();
        let (signed, signature) = token.rsplit_once('.').ok_or(malformed)?;
        let (header, claims) = signed.split_once('.').ok_or(malformed)?;
        let (header, signature) = json(header).zip(BASE64.decode(signature).ok()).ok_or(malformed)?;
        let (keys, id) = (self.keys.load(), header["kid"].as_str());
        let named = || keys.iter().filter(|key| id.is_none() || key.id.as_deref() == id);
        let signer = named().find(|key| header["alg"] == key.algorithm && (key.verify)(signed.as_bytes(), &signature));
        match signer {
            // `crit` lists extensions that a verifier must understand. This one understands none.
            Some(key) if header["crit"].is_null() => Ok((json(claims).ok_or(malformed)?, key.fingerprint)),
            None if id.is_none() || named().next().is_none() => Err(self.miss(id)),
            _ => Err(invalid("the signature of the JWT is invalid")),
        }
    }

    /// Returns the error for an unknown key. It is final only if a fetch has succeeded since the key was first missed.
    fn miss(&self, id: Option<&str>) -> JwtError {
        let (now, id, mut fetches) = (Instant::now(), fingerprint(id.unwrap_or_default()), self.fetches.lock());
        fetches.missed_at.retain(|_, at| now < *at + UNKNOWN_FOR);
        match fetches.missed_at.get(&id).copied() {
            Some(at) if fetches.began_at > Some(at) => return invalid("the key of the JWT is unknown"),
            None if fetches.missed_at.len() < MISSED_MAX => drop(fetches.missed_at.insert(id, now)),
            _ => {}
        }
        self.wanted.notify_one();
        JwtError::Fetching
    }
}

fn fingerprint(text: &str) -> u64 {
    let [a, b, c, d, e, f, g, h, ..] = sha256(text.as_bytes());
    u64::from_be_bytes([a, b, c, d, e, f, g, h])
}

const fn invalid(reason: &'static str) -> JwtError {
    JwtError::Invalid(reason)
}

impl PublicKey {
    /// Reads a JSON Web Key; `None` if it is not for signatures by a supported algorithm.
    fn read(key: &Value) -> Option<Self> {
        let bytes = |name: &str| BASE64.decode(key[name].as_str()?.trim_end_matches('=')).ok();
        let (algorithm, verify): (_, Verify) = match (key["kty"].as_str()?, key["crv"].as_str()) {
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
        let is_usable = key["alg"].as_str().is_none_or(|named| named == algorithm) && key["use"] != "enc";
        let fingerprint =
            fingerprint(&["n", "e", "x", "y"].map(|name| key[name].as_str().unwrap_or_default()).join("."));
        is_usable.then(|| Self { id: key["kid"].as_str().map(str::to_owned), fingerprint, algorithm, verify })
    }
}

impl std::fmt::Debug for PublicKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PublicKey").field("id", &self.id).finish_non_exhaustive()
    }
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

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tidelog_proto::security::Name;

    use super::*;

    const NOW_MS: i64 = 1_000_000;

    fn config() -> BrokerConfig {
        let (jwt_issuer, jwt_audience) = (Some("https://issuer".to_owned()), Some("tidelog".to_owned()));
        let jwt_roles_claim = Some("realm.roles".to_owned());
        let mut settings = crate::config::Settings::default();
        settings.set_flag("data_dir", "data").unwrap();
        BrokerConfig { jwt_issuer, jwt_audience, jwt_roles_claim, ..BrokerConfig::new(&settings).unwrap() }
    }

    fn token(key: &eddsa::Ed25519SigningKey, header: &Value, claims: &Value) -> String {
        let signed = format!("{}.{}", BASE64.encode(header.to_string()), BASE64.encode(claims.to_string()));
        format!("{signed}.{}", BASE64.encode(key.sign(signed.as_bytes())))
    }

    fn published(keys: &[(&str, &eddsa::Ed25519SigningKey)]) -> Result<Vec<u8>, String> {
        let public = |(id, key): &(&str, &eddsa::Ed25519SigningKey)| json!({"kty": "OKP", "crv": "Ed25519", "kid": id, "x": BASE64.encode(key.public_key().as_bytes())});
        Ok(json!({"keys": keys.iter().map(public).collect::<Vec<_>>()}).to_string().into())
    }

    /// A failed or recent fetch made the refusal final, so that clients gave up.
    #[tokio::test(start_paused = true)]
    async fn an_unknown_key_is_refused_for_good_only_after_a_later_fetch() {
        let ([old, new], keys) = ([(); 2].map(|()| eddsa::Ed25519SigningKey::generate().unwrap()), JwtKeys::default());
        let check =
            |id, key| keys.signed_claims(&token(key, &json!({"alg": "EdDSA", "kid": id}), &json!({}))).map(|it| it.1);
        let fetch = async |fetched| {
            tokio::time::advance(Duration::from_secs(1)).await;
            keys.replace(fetched, Instant::now()).is_ok()
        };
        assert_eq!(check("old", &old), Err(JwtError::Fetching));
        assert!(!fetch(Err("503".to_owned())).await && keys.problem().unwrap().contains("no JWT can be checked: 503"));
        assert_eq!(check("old", &old), Err(JwtError::Fetching));
        assert!(fetch(published(&[("old", &old)])).await && keys.problem().is_none());
        let fingerprint = check("old", &old).unwrap();
        assert_eq!([check("new", &new), check("other", &new)], [Err(JwtError::Fetching); 2]);
        tokio::join!(biased; keys.withdrawn(fingerprint), fetch(published(&[("new", &new)])));
        assert!(check("new", &new).is_ok() && matches!(check("other", &new), Err(JwtError::Invalid(_))));
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_token_with_all_claims_and_the_algorithm_of_its_key_is_accepted() {
        let (key, keys, config) = (eddsa::Ed25519SigningKey::generate().unwrap(), JwtKeys::default(), config());
        keys.replace(published(&[("1", &key)]), Instant::now()).unwrap();
        keys.replace(Ok(b"{}".to_vec()), Instant::now()).unwrap_err();
        let header = json!({"alg": "EdDSA", "kid": "1"});
        let claims = json!({
            "iss": "https://issuer", "aud": ["a", "tidelog"], "exp": 2000, "sub": "ana", "realm": {"roles": ["reader"]},
        });
        let verify = |header: &Value, claims: &Value| keys.verify(&token(&key, header, claims), &config, NOW_MS);
        let roles = [Name::new("reader").unwrap()].into();
        let ana = Claims { subject: "ana".to_owned(), name: Name::new("ana").unwrap(), roles };
        assert_eq!(verify(&header, &claims), Ok((ana, 2_060_000, keys.keys.load()[0].fingerprint)));

        let with = |object: &Value, name: &str, value: Value| {
            let mut object = object.clone();
            object[name] = value;
            object
        };
        let wrong = [
            ("iss", json!("x")),
            ("aud", json!("a")),
            ("aud", json!(null)),
            ("exp", json!(null)),
            ("nbf", json!(1061)),
            ("sub", json!("")),
        ];
        for (name, value) in wrong {
            assert!(matches!(verify(&header, &with(&claims, name, value)), Err(JwtError::Invalid(_))), "{name}");
        }
        for (name, value) in [("alg", json!("none")), ("alg", json!("HS256")), ("crit", json!(["b64"]))] {
            assert!(matches!(verify(&with(&header, name, value), &claims), Err(JwtError::Invalid(_))), "{name}");
        }
        let foreign = token(&eddsa::Ed25519SigningKey::generate().unwrap(), &header, &claims);
        assert!(keys.verify(&foreign, &config, NOW_MS).is_err());
    }
}
