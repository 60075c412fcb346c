//! Verifies JSON Web Tokens (RFC 7519) by the public keys of their issuer.
//!
//! The key decides about the algorithm, never the token. Issuer, audience and expiry are mandatory.

mod issuers;
mod public_key;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use parking_lot::Mutex;
use serde_json::Value;
use tidelog_proto::security::crypto::sha256;
use tidelog_proto::text::without_bom;
use tokio::sync::Notify;
use tokio::time::Instant;

pub use self::issuers::JwtIssuers;
pub(crate) use self::issuers::Signer;
use self::public_key::PublicKey;
use super::claims::Claims;
use crate::config::JwtIssuer;

/// The tolerated difference between the clocks of issuer and broker, in milliseconds.
const SKEW_MS: i64 = 60_000;

/// How long a key counts as unknown after it was missed, if a fetch since then has not brought it.
const UNKNOWN_FOR: Duration = Duration::from_secs(60);

/// The maximum number of missed keys that are remembered.
const MISSED_MAX: usize = 1000;

/// The public keys of one issuer.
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
    missed_at: BTreeMap<u64, Instant>,
}

/// Why a token is not accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum JwtError {
    /// Holds the reason for the audit log.
    Invalid(&'static str),
    /// The key is unknown, but the broker's keys may be outdated.
    Fetching,
}

impl JwtKeys {
    /// Replaces the keys with those of a JSON Web Key Set (RFC 7517), whose fetch began at `began_at`. After a
    /// failure, the last good keys stay.
    ///
    /// # Errors
    /// The fetch has failed, or the set has no usable key.
    pub fn replace(&self, fetched: Result<Vec<u8>, String>, began_at: Instant) -> Result<(), String> {
        let keys = fetched.and_then(|bytes| {
            let text = without_bom(&bytes);
            let set: Value = serde_json::from_slice(text).map_err(|error| format!("not JSON in UTF-8: {error}"))?;
            let keys: Vec<_> = set["keys"].as_array().into_iter().flatten().filter_map(PublicKey::read).collect();
            if keys.is_empty() {
                Err("\"keys\" has no key for RS256, ES256, EdDSA or another supported algorithm".to_owned())
            } else {
                Ok(keys)
            }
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
    fn problem(&self, issuer: &JwtIssuer) -> Option<String> {
        let (error, has_keys) = (self.fetches.lock().error.clone()?, !self.keys.load().is_empty());
        let effect = if has_keys { "the broker misses new and withdrawn keys" } else { "no JWT can be checked" };
        Some(format!("{} cannot be read, so {effect}: {error}", issuer.config_key("keys")))
    }

    /// Checks whether the issuer still publishes the key with this fingerprint.
    fn has(&self, fingerprint: u64) -> bool {
        self.keys.load().iter().any(|key| key.fingerprint == fingerprint)
    }

    /// Waits until the issuer no longer publishes a key.
    async fn withdrawn(&self, fingerprint: u64) {
        loop {
            let replaced = self.replaced.notified();
            if !self.has(fingerprint) {
                return;
            }
            replaced.await;
        }
    }

    /// Returns the claims of a token, when the token expires, and the fingerprint of its key.
    fn verify(&self, token: &str, issuer: &JwtIssuer, now_ms: i64) -> Result<(Claims, i64, u64), JwtError> {
        let (claims, key) = self.signed_claims(token)?;
        let is_meant = |value: &Value| value.as_str() == Some(&issuer.audience);
        let has_audience =
            claims["aud"].as_array().map_or_else(|| is_meant(&claims["aud"]), |all| all.iter().any(is_meant));
        if claims["iss"].as_str() != Some(&issuer.issuer) || !has_audience {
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
        let claims = Claims::read(&claims, issuer).ok_or(invalid("the user claim of the JWT has no valid subject"))?;
        Ok((claims, expires_ms, key))
    }

    /// Checks the signature, and returns the claims and the fingerprint of the key.
    fn signed_claims(&self, token: &str) -> Result<(Value, u64), JwtError> {
        let malformed = invalid("the token is not a JWT");
        let (signed, signature) = token.rsplit_once('.').ok_or(malformed)?;
        let (header, claims) = signed.split_once('.').ok_or(malformed)?;
        BASE64.decode(signature).map_err(|_| malformed)?;
        let header = json(header).ok_or(malformed)?;
        let algorithm = header["alg"].as_str().and_then(|name| name.parse().ok());
        let (keys, id) = (self.keys.load(), header["kid"].as_str());
        let named = || keys.iter().filter(|key| id.is_none() || key.id.as_deref() == id);
        let signer = named().find(|key| algorithm == Some(key.algorithm) && key.has_signed(token));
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

/// Decodes the header or the claims of a token.
fn json(part: &str) -> Option<Value> {
    serde_json::from_slice(&BASE64.decode(part).ok()?).ok()
}

fn fingerprint(text: &str) -> u64 {
    let [a, b, c, d, e, f, g, h, ..] = sha256(text.as_bytes());
    u64::from_be_bytes([a, b, c, d, e, f, g, h])
}

const fn invalid(reason: &'static str) -> JwtError {
    JwtError::Invalid(reason)
}

#[cfg(test)]
#[cfg(any(target_arch = "x86_64", target_arch = "aarch64"))]
mod tests {
    use graviola::signing::eddsa;
    use serde_json::json;
    use tidelog_proto::security::Name;

    use super::*;
    use crate::config::{BrokerConfig, Settings};

    const NOW_MS: i64 = 1_000_000;

    /// Returns the configs with the issuer `https://issuer`, and with `more`.
    fn config(more: &str) -> BrokerConfig {
        let file = "data_dir = 'd'\njwt_issuer = 'https://issuer'\njwt_audience = 'tidelog'\njwt_keys = 'k'";
        let mut settings = Settings::default();
        settings.read_file("f", &format!("{file}\njwt_roles_claim = 'realm.roles'\n{more}")).unwrap();
        BrokerConfig::new(&settings).unwrap()
    }

    fn issuer() -> JwtIssuer {
        config("").all_jwt_issuers().remove(0)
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
        assert!(
            !fetch(Err("503".to_owned())).await
                && keys.problem(&issuer()).unwrap().contains("no JWT can be checked: 503")
        );
        assert_eq!(check("old", &old), Err(JwtError::Fetching));
        assert!(fetch(published(&[("old", &old)])).await && keys.problem(&issuer()).is_none());
        let fingerprint = check("old", &old).unwrap();
        assert_eq!([check("new", &new), check("other", &new)], [Err(JwtError::Fetching); 2]);
        tokio::join!(biased; keys.withdrawn(fingerprint), fetch(published(&[("new", &new)])));
        assert!(check("new", &new).is_ok() && matches!(check("other", &new), Err(JwtError::Invalid(_))));
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_token_with_all_claims_and_the_algorithm_of_its_key_is_accepted() {
        let (key, keys, config) = (eddsa::Ed25519SigningKey::generate().unwrap(), JwtKeys::default(), issuer());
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

    #[tokio::test(start_paused = true)]
    async fn an_issuer_has_its_own_keys_audience_and_subjects() {
        let issuers = JwtIssuers::new(&config("[jwt_issuers.ci]\nissuer = 'ci'\naudience = 'jobs'\nkeys = 'k'"));
        let [first, ci] = [(); 2].map(|()| eddsa::Ed25519SigningKey::generate().unwrap());
        // Both issuers use the same key ID.
        for ((_, keys), key) in issuers.all().iter().zip([&first, &ci]) {
            keys.replace(published(&[("1", key)]), Instant::now()).unwrap();
        }
        let verify = |key, iss: &str, aud: &str, sub: &str| {
            let claims = json!({"iss": iss, "aud": aud, "exp": 2000, "sub": sub});
            issuers.verify(&token(key, &json!({"alg": "EdDSA", "kid": "1"}), &claims), NOW_MS)
        };
        let (unprefixed, _, first_signer) = verify(&first, "https://issuer", "tidelog", "ana").unwrap();
        let (prefixed, _, ci_signer) = verify(&ci, "ci", "jobs", "ana").unwrap();
        assert_eq!((unprefixed.subject.as_str(), prefixed.subject.as_str()), ("ana", "ci:ana"));
        assert_ne!(unprefixed.name, prefixed.name);
        for (key, iss, aud, sub) in [
            (&first, "ci", "jobs", "ana"),
            (&ci, "https://issuer", "tidelog", "ana"),
            (&ci, "ci", "tidelog", "ana"),
            (&ci, "third", "jobs", "ana"),
            (&first, "https://issuer", "tidelog", "ci:ana"),
        ] {
            assert!(matches!(verify(key, iss, aud, sub), Err(JwtError::Invalid(_))), "{iss} {aud} {sub}");
        }

        // A key counts as withdrawn even if another issuer publishes it.
        issuers.all()[1].1.replace(published(&[("1", &first)]), Instant::now()).unwrap();
        issuers.all()[0].1.replace(published(&[("1", &ci)]), Instant::now()).unwrap();
        assert!(!issuers.has(first_signer) && !issuers.has(ci_signer));
    }
}
