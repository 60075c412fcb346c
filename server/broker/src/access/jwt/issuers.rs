//! Selects the issuer of a JWT. Only that issuer's keys, audience and claims apply to the token.

use super::{JwtError, JwtKeys, invalid, json};
use crate::access::claims::Claims;
use crate::config::{BrokerConfig, JwtIssuer};

/// The issuers that a broker accepts, each with its keys.
#[derive(Debug)]
pub struct JwtIssuers(Vec<(JwtIssuer, JwtKeys)>);

/// The key that has signed a JWT.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Signer {
    /// The position in [`JwtIssuers`].
    pub(crate) issuer: usize,
    pub(crate) fingerprint: u64,
}

impl JwtIssuers {
    /// Returns the configured issuers, without keys yet.
    pub fn new(config: &BrokerConfig) -> Self {
        Self(config.all_jwt_issuers().into_iter().map(|issuer| (issuer, JwtKeys::default())).collect())
    }

    pub fn all(&self) -> &[(JwtIssuer, JwtKeys)] {
        &self.0
    }

    /// Describes the issuers whose last fetch of keys has failed, if there are any.
    pub fn problem(&self) -> Option<String> {
        let problems: Vec<String> = self.0.iter().filter_map(|(issuer, keys)| keys.problem(issuer)).collect();
        (!problems.is_empty()).then(|| problems.join("; "))
    }

    /// Checks whether its issuer still publishes a key.
    pub(crate) fn has(&self, signer: Signer) -> bool {
        self.0.get(signer.issuer).is_some_and(|(_, keys)| keys.has(signer.fingerprint))
    }

    /// Waits until its issuer no longer publishes a key.
    pub(crate) async fn withdrawn(&self, signer: Signer) {
        self.0[signer.issuer].1.withdrawn(signer.fingerprint).await;
    }

    /// Returns the claims of a token, when the token expires, and its key.
    pub(crate) fn verify(&self, token: &str, now_ms: i64) -> Result<(Claims, i64, Signer), JwtError> {
        if self.0.is_empty() {
            return Err(invalid("the token is unknown"));
        }
        // These claims are not verified yet. They only select the keys.
        let claimed = token.split('.').nth(1).and_then(json).ok_or(invalid("the token is not a JWT"))?;
        let place = self.0.iter().position(|(issuer, _)| claimed["iss"] == issuer.issuer);
        let place = place.ok_or(invalid("the JWT has another issuer or audience"))?;
        let (issuer, keys) = &self.0[place];
        let (claims, expires_ms, fingerprint) = keys.verify(token, issuer, now_ms)?;
        // Prefixes do not overlap, so only an issuer without one can name the subject of another.
        let mut prefixes = self.0.iter().map(|(other, _)| &other.subject_prefix).filter(|prefix| !prefix.is_empty());
        if issuer.subject_prefix.is_empty() && prefixes.any(|prefix| claims.subject.starts_with(prefix)) {
            return Err(invalid("the subject of the JWT starts with the subject_prefix of another issuer"));
        }
        Ok((claims, expires_ms, Signer { issuer: place, fingerprint }))
    }
}
