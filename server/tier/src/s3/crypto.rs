//! The hashes of signatures. Those that `object_store` brings need a C compiler.

use hmac::{Hmac, KeyInit as _, Mac as _};
use object_store::client::{CryptoProvider, DigestAlgorithm, DigestContext, HmacContext, Signer, SigningAlgorithm};
use object_store::{Error, Result};
use sha2::{Digest as _, Sha256};

#[derive(Debug)]
pub(super) struct Crypto;

struct Hashing<T> {
    state: T,
    output: [u8; 32],
}

impl CryptoProvider for Crypto {
    fn digest(&self, algorithm: DigestAlgorithm) -> Result<Box<dyn DigestContext>> {
        match algorithm {
            DigestAlgorithm::Sha256 => Ok(Box::new(Hashing { state: Sha256::new(), output: [0; 32] })),
            _ => Err(unsupported()),
        }
    }

    fn hmac(&self, algorithm: DigestAlgorithm, secret: &[u8]) -> Result<Box<dyn HmacContext>> {
        match (algorithm, Hmac::<Sha256>::new_from_slice(secret)) {
            (DigestAlgorithm::Sha256, Ok(state)) => Ok(Box::new(Hashing { state, output: [0; 32] })),
            _ => Err(unsupported()),
        }
    }

    fn sign(&self, _: SigningAlgorithm, _: &[u8]) -> Result<Box<dyn Signer>> {
        Err(unsupported())
    }
}

impl DigestContext for Hashing<Sha256> {
    fn update(&mut self, bytes: &[u8]) {
        self.state.update(bytes);
    }

    fn finish(&mut self) -> Result<&[u8]> {
        self.output = self.state.finalize_reset().into();
        Ok(&self.output)
    }
}

impl HmacContext for Hashing<Hmac<Sha256>> {
    fn update(&mut self, bytes: &[u8]) {
        self.state.update(bytes);
    }

    fn finish(&mut self) -> Result<&[u8]> {
        self.output = self.state.clone().finalize().into_bytes().into();
        Ok(&self.output)
    }
}

fn unsupported() -> Error {
    Error::NotSupported { source: "S3 signs only with SHA-256".into() }
}
