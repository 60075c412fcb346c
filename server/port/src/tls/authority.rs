//! The cluster's own certificate authority. Its key follows from the cluster secret, so every broker can issue its own
//! certificate, and TLS needs no other infrastructure.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyIdMethod,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PublicKeyData, SerialNumber, SignatureAlgorithm, date_time_ymd,
};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use tidelog_broker::access::cluster_secret::{ClusterSecret, Key, Purpose};
use tidelog_proto::security::crypto::{random, sha256};
use zeroize::Zeroizing;

use super::key_pair::KeyPair;
use super::provider::{TlsError, provider};

/// The server name by which brokers ask each other for the certificate of the cluster's authority.
pub(super) const BROKER_NAME: &str = "broker.tidelog.internal";

pub(super) const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// How long the certificate of a broker is valid.
const LIFETIME: Duration = Duration::from_secs(90 * DAY.as_secs());

/// The authority of one line of the cluster secret.
pub(crate) struct Authority {
    key: KeyPair,
    params: CertificateParams,
}

/// Returns the certificate of the cluster's authority as PEM, for clients. During a rotation there are two.
///
/// # Errors
/// The processor does not support TLS.
pub fn authority_pem(secret: &ClusterSecret) -> Result<String, TlsError> {
    let mut text = String::new();
    for certificate in authorities(secret)? {
        let lines: Vec<String> = certificate.chunks(48).map(|line| BASE64.encode(line)).collect();
        text += &format!("-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n", lines.join("\n"));
    }
    Ok(text)
}

/// Returns the certificates of the authorities that a broker trusts, its own first.
pub fn authorities(secret: &ClusterSecret) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let certificate = |key| {
        let Authority { key, params } = Authority::of(&key)?;
        Ok(params.self_signed(&key).map_err(unissued)?.into())
    };
    secret.keys(Purpose::CertificateAuthority).map(certificate).collect()
}

impl Authority {
    /// Returns the authority of a key. All brokers get the same name and key, so their certificates of the authority
    /// are interchangeable.
    pub(super) fn of(key: &Key) -> Result<Self, TlsError> {
        provider()?;
        // An `ECPrivateKey` (RFC 5915) without its optional fields. Clearing the first bit keeps the number below the
        // order of the curve.
        let encoded = Zeroizing::new([&[0x30, 0x25, 0x02, 0x01, 0x01, 0x04, 0x20, key[0] & 0x7f], &key[1..]].concat());
        let key = KeyPair::from_sec1_der(&encoded)?;
        let [a, b, c, d, ..] = sha256(key.public());
        let mut params =
            params(&format!("Tidelog cluster {:08x}", u32::from_be_bytes([a, b, c, d])), Vec::new(), &key)?;
        (params.not_before, params.not_after) = (date_time_ymd(2020, 1, 1), date_time_ymd(2120, 1, 1));
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        Ok(Self { key, params })
    }

    /// Issues a certificate with a new key for a broker that is reached under these host names and IP addresses.
    pub(super) fn issue(&self, mut names: Vec<String>, now_ms: i64) -> Result<CertifiedKey, TlsError> {
        let key = KeyPair::generate()?;
        names.push(BROKER_NAME.to_owned());
        let mut params = params("Tidelog broker", names, &key)?;
        let now = date_time_ymd(1970, 1, 1) + Duration::from_millis(now_ms.max(0).unsigned_abs());
        // The certificate is valid a day early, for clients whose clocks are behind.
        (params.not_before, params.not_after) = (now - DAY, now + LIFETIME);
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        params.use_authority_key_identifier_extension = true;
        let certificate = params.signed_by(&key, &Issuer::from_params(&self.params, &self.key)).map_err(unissued)?;
        let private = key.to_pkcs8_der()?;
        Ok(CertifiedKey::from_der(vec![certificate.into()], PrivateKeyDer::Pkcs8(private.into()), &*provider()?)?)
    }
}

fn params(common_name: &str, names: Vec<String>, key: &KeyPair) -> Result<CertificateParams, TlsError> {
    let mut params = CertificateParams::new(names).map_err(unissued)?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, common_name);
    params.serial_number = Some(SerialNumber::from_slice(&random::<16>()));
    params.key_identifier_method = KeyIdMethod::PreSpecified(sha256(key.public())[..20].to_vec());
    Ok(params)
}

fn unissued(error: impl ToString) -> TlsError {
    TlsError::Issue(error.to_string())
}

impl PublicKeyData for KeyPair {
    fn der_bytes(&self) -> &[u8] {
        self.public()
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &PKCS_ECDSA_P256_SHA256
    }
}

impl rcgen::SigningKey for KeyPair {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rcgen::Error> {
        self.signature(message).ok_or(rcgen::Error::RemoteKeyError)
    }
}
