//! The keys of the cluster's authority and of its certificates. Call `provider` before any function here.

use graviola::hashing::Sha256;
use graviola::signing::ecdsa::{P256, SigningKey};
use zeroize::Zeroizing;

use super::provider::TlsError;

/// The size of an uncompressed point of the curve P-256, with which its public key info ends.
const POINT_BYTES: usize = 65;

/// An ECDSA key. Of all kinds of keys, clients and browsers support P-256 most widely.
pub(super) struct KeyPair {
    private: SigningKey<P256>,
    public: Vec<u8>,
}

impl KeyPair {
    pub(super) fn from_sec1_der(der: &[u8]) -> Result<Self, TlsError> {
        Self::new(SigningKey::from_sec1_der(der).map_err(unissued)?)
    }

    pub(super) fn generate() -> Result<Self, TlsError> {
        Self::new(SigningKey::generate().map_err(unissued)?)
    }

    fn new(private: SigningKey<P256>) -> Result<Self, TlsError> {
        let mut buffer = [0; 128];
        let info = private.to_spki_der(&mut buffer).map_err(unissued)?;
        Ok(Self { public: info[info.len() - POINT_BYTES..].to_vec(), private })
    }

    /// Returns the public key as an uncompressed point.
    pub(super) fn public(&self) -> &[u8] {
        &self.public
    }

    pub(super) fn to_pkcs8_der(&self) -> Result<Vec<u8>, TlsError> {
        let mut buffer = Zeroizing::new([0; 256]);
        Ok(self.private.to_pkcs8_der(&mut *buffer).map_err(unissued)?.to_vec())
    }

    pub(super) fn signature(&self, message: &[u8]) -> Option<Vec<u8>> {
        self.private.sign_asn1::<Sha256>(&[message], &mut [0; 128]).ok().map(<[u8]>::to_vec)
    }
}

fn unissued(error: graviola::Error) -> TlsError {
    TlsError::Issue(error.to_string())
}
