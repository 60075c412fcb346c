//! The text of session tokens, API tokens and join tokens. Each begins with `tidelog_`, so that scanners of source
//! repositories find them.

use std::net::IpAddr;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use bytes::{Buf, BufMut};
use tidelog_proto::security::crypto::{is_equal, keyed_hash, random, sha256};
use tidelog_proto::security::{Name, Secret};
use zeroize::Zeroizing;

use super::cluster_secret::{ClusterSecret, Key, Purpose};
use crate::clock::{after, now_ms};

pub const PREFIX: &str = "tidelog_";
pub(crate) const SESSION_PREFIX: &str = "tidelog_session_";
const JOIN_PREFIX: &str = "tidelog_join_";
const FORWARDED_PREFIX: &str = "tidelog_for_";

/// How long the token of `tidelog user reset-admin` is valid.
const RECOVERY_LIFETIME: Duration = Duration::from_secs(300);

/// A session, which any broker can check without a stored state. Encoded as
/// `kind u8 | issued_ms i64 | expires_ms i64 | generation u64 | user | HMAC [32]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Session {
    pub holder: Holder,
    pub issued_ms: i64,
    pub expires_ms: i64,
}

/// The holder of a session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Holder {
    /// A user that has logged in, and its generation at that time.
    User(Name, u64),
    /// An operator that has read the cluster secret, to reset a password.
    Recovery,
    /// A broker's console, which samples the cluster for its charts.
    Console,
}

/// A join token: `id u64 | key [32] | certificate of the cluster's CA`.
pub struct JoinToken {
    pub id: u64,
    pub(crate) key: Key,
    /// Lets a new broker verify the others before it has the secret. Empty if the issuer cannot run TLS.
    pub authority: Vec<u8>,
}

impl Session {
    pub fn token(&self, secret: &ClusterSecret) -> Secret {
        let (kind, generation, user) = match &self.holder {
            Holder::User(user, generation) => (1, *generation, user.as_str()),
            Holder::Recovery => (2, 0, ""),
            Holder::Console => (3, 0, ""),
        };
        let mut bytes = vec![kind];
        bytes.put_i64(self.issued_ms);
        bytes.put_i64(self.expires_ms);
        bytes.put_u64(generation);
        bytes.put_slice(user.as_bytes());
        bytes.extend(keyed_hash(&*secret.key(Purpose::Session), &[&bytes]));
        Secret::new(format!("{SESSION_PREFIX}{}", BASE64.encode(bytes)))
    }

    /// Returns the session of a token that this cluster has signed. It may have expired.
    pub(crate) fn read(token: &str, secret: &ClusterSecret) -> Option<Self> {
        let bytes = BASE64.decode(token.strip_prefix(SESSION_PREFIX)?).ok()?;
        let (mut signed, signature) = bytes.split_last_chunk::<32>()?;
        secret.keys(Purpose::Session).find(|key| is_equal(&keyed_hash(&**key, &[signed]), signature))?;
        let kind = signed.try_get_u8().ok()?;
        let (issued_ms, expires_ms) = (signed.try_get_i64().ok()?, signed.try_get_i64().ok()?);
        let holder = match (kind, signed.try_get_u64().ok()?) {
            (1, generation) => Holder::User(Name::new(str::from_utf8(signed).ok()?).ok()?, generation),
            (2, _) => Holder::Recovery,
            (3, _) => Holder::Console,
            _ => return None,
        };
        Some(Self { holder, issued_ms, expires_ms })
    }
}

impl ClusterSecret {
    /// Returns a token that is valid for five minutes, and allows only to make a user an admin with a new password.
    #[must_use]
    pub fn recovery_token(&self) -> Secret {
        let issued_ms = now_ms();
        Session { holder: Holder::Recovery, issued_ms, expires_ms: after(issued_ms, RECOVERY_LIFETIME) }.token(self)
    }

    /// Returns the token with which a console calls the cluster for a visitor. It vouches for the visitor's address,
    /// and is written as `tidelog_for_ADDRESS~HMAC~TOKEN`.
    #[must_use]
    pub fn forwarded(&self, token: &str, address: IpAddr) -> Secret {
        let address = address.to_string();
        let signature = keyed_hash(&*self.key(Purpose::Forwarding), &[address.as_bytes(), token.as_bytes()]);
        Secret::new(format!("{FORWARDED_PREFIX}{address}~{}~{token}", BASE64.encode(signature)))
    }

    /// Returns the visitor's token and address, if a console of this cluster has forwarded them.
    #[must_use]
    pub fn read_forwarded<'a>(&self, forwarded: &'a str) -> Option<(&'a str, IpAddr)> {
        let (address, rest) = forwarded.strip_prefix(FORWARDED_PREFIX)?.split_once('~')?;
        let (signature, token) = rest.split_once('~')?;
        let (signature, signed) = (BASE64.decode(signature).ok()?, [address.as_bytes(), token.as_bytes()]);
        self.keys(Purpose::Forwarding).find(|key| is_equal(&keyed_hash(&**key, &signed), &signature))?;
        Some((token, address.parse().ok()?))
    }
}

/// Creates an API token. Returns its ID, the hash to store, and its text.
pub fn new_api_token() -> (u64, [u8; 32], Secret) {
    let (id, bytes) = (u64::from_be_bytes(random()), Zeroizing::new(random::<32>()));
    (id, sha256(&*bytes), Secret::new(format!("{PREFIX}{id:016x}_{}", BASE64.encode(*bytes))))
}

/// Returns the ID and the hash of an API token.
pub(crate) fn read_api_token(token: &str) -> Option<(u64, [u8; 32])> {
    let (id, bytes) = token.strip_prefix(PREFIX)?.split_once('_')?;
    Some((u64::from_str_radix(id, 16).ok()?, sha256(&BASE64.decode(bytes).ok()?)))
}

impl JoinToken {
    /// Returns the token with this ID. `cluster_key` is derived from the cluster secret.
    pub fn of(id: u64, cluster_key: &Key, authority: Vec<u8>) -> Self {
        Self { id, key: Zeroizing::new(keyed_hash(&**cluster_key, &[&id.to_be_bytes()])), authority }
    }

    pub fn text(&self) -> Secret {
        let bytes = Zeroizing::new([&self.id.to_be_bytes()[..], &*self.key, &self.authority].concat());
        Secret::new(format!("{JOIN_PREFIX}{}", BASE64.encode(&*bytes)))
    }

    pub fn read(text: &Secret) -> Option<Self> {
        // A terminal may have wrapped the long line when it was copied.
        let text = Zeroizing::new(text.expose().split_whitespace().collect::<String>());
        let bytes = Zeroizing::new(BASE64.decode(text.strip_prefix(JOIN_PREFIX)?).ok()?);
        let (id, rest) = bytes.split_first_chunk()?;
        let (key, authority) = rest.split_first_chunk()?;
        Some(Self { id: u64::from_be_bytes(*id), key: Zeroizing::new(*key), authority: authority.to_vec() })
    }

    /// Returns the proof that the broker with this ID has the token.
    pub fn proof(&self, broker_id: u32) -> [u8; 32] {
        keyed_hash(&*self.key, &[b"proof", &broker_id.to_be_bytes()])
    }

    /// Returns the key that encrypts the cluster secret for the holder of the token.
    pub fn sealing_key(&self) -> Key {
        Zeroizing::new(keyed_hash(&*self.key, &[b"seal"]))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_session_is_accepted_only_unchanged_and_by_its_own_cluster() {
        let secret = ClusterSecret::generate();
        let session = Session { holder: Holder::User(Name::new("ana").unwrap(), 7), issued_ms: 1, expires_ms: 2 };
        let token = session.token(&secret);
        let token = token.expose();
        assert_eq!(Session::read(token, &secret), Some(session));
        assert_eq!(Session::read(token, &ClusterSecret::generate()), None);
        for place in 0..token.len() {
            let other = if &token[place..=place] == "A" { "B" } else { "A" };
            assert_eq!(Session::read(&format!("{}{other}{}", &token[..place], &token[place + 1..]), &secret), None);
            assert_eq!(Session::read(&token[..place], &secret), None);
        }
    }

    #[test]
    fn tokens_are_read_as_they_were_written() {
        let (id, hash, text) = new_api_token();
        assert_eq!(read_api_token(text.expose()), Some((id, hash)));
        let token = JoinToken::of(5, &ClusterSecret::generate().key(Purpose::JoinToken), vec![1, 2]);
        let wrapped = Secret::new(token.text().expose().replace("join_", "join_\n"));
        let read = JoinToken::read(&wrapped).unwrap();
        assert_eq!((read.id, read.proof(2), read.authority), (5, token.proof(2), vec![1, 2]));
    }

    #[test]
    fn only_a_broker_can_vouch_for_the_address_of_a_token() {
        let (secret, address) = (ClusterSecret::generate(), IpAddr::from([127, 0, 0, 9]));
        let forwarded = secret.forwarded("a~b", address);
        assert_eq!(secret.read_forwarded(forwarded.expose()), Some(("a~b", address)));
        assert_eq!(ClusterSecret::generate().read_forwarded(forwarded.expose()), None);
        for (from, to) in [(".9~", ".8~"), ("~a~b", "~c~b")] {
            assert_eq!(secret.read_forwarded(&forwarded.expose().replace(from, to)), None);
        }
    }
}
