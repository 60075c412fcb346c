//! Verifies the certificates of clients, and closes connections whose authority is withdrawn.
//!
//! The handshake proves only that a client has the key of its certificate. The chain is verified afterwards, and an
//! untrusted certificate counts as none. The refusal can then name its reason, which an alert of TLS does not deliver
//! reliably, and a dry run can serve the client.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore, SignatureScheme};
use tidelog_broker::connections::origin::ClientCertificate;
use tidelog_broker::connections::socket::Socket;

use super::certificate;
use super::provider::{KEY_KINDS, TlsError, provider};

/// The authorities of `tls_client_ca_file`.
#[derive(Debug)]
pub(super) struct ClientAuthorities(Arc<dyn ClientCertVerifier>);

/// The connections with a trusted certificate, each with its chain.
#[derive(Debug, Default)]
pub(super) struct Certified(Mutex<Vec<(Weak<Socket>, Vec<CertificateDer<'static>>)>>);

impl ClientAuthorities {
    pub(super) fn new(certificates: &[CertificateDer<'static>]) -> Result<Arc<Self>, TlsError> {
        let mut roots = RootCertStore::empty();
        certificates.iter().try_for_each(|authority| roots.add(authority.clone()))?;
        let builder = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider()?);
        // Building fails only without any authority. The broker then asks for no client certificate.
        Ok(Arc::new(Self(builder.build().unwrap_or_else(|_| WebPkiClientVerifier::no_client_auth()))))
    }

    /// Returns what identifies a client, or why its chain is not trusted.
    pub(super) fn verify(&self, chain: &[CertificateDer<'_>]) -> Result<ClientCertificate, String> {
        use CertificateError as Fault;
        let (own, intermediates) =
            chain.split_first().filter(|_| self.0.offer_client_auth()).ok_or("none is asked for")?;
        self.0.verify_client_cert(own, intermediates, UnixTime::now()).map_err(|error| match error {
            Error::InvalidCertificate(Fault::UnknownIssuer) => "its authority is not in tls_client_ca_file".to_owned(),
            Error::InvalidCertificate(Fault::ExpiredContext { .. }) => "it has expired".to_owned(),
            Error::InvalidCertificate(Fault::NotValidYetContext { .. }) => "it is not valid yet".to_owned(),
            Error::InvalidCertificate(Fault::InvalidPurposeContext { .. }) => {
                "its extended key usage lacks clientAuth".to_owned()
            }
            Error::InvalidCertificate(
                Fault::UnsupportedSignatureAlgorithmContext { .. }
                | Fault::UnsupportedSignatureAlgorithmForPublicKeyContext { .. },
            ) => format!("its signature is not supported; the key of its authority must be {KEY_KINDS}"),
            Error::InvalidCertificate(Fault::BadSignature) => "its signature is not that of its authority".to_owned(),
            error => format!("its chain is invalid ({error})"),
        })?;
        certificate::of_client(chain).ok_or_else(|| "its validity cannot be read".to_owned())
    }
}

impl Certified {
    pub(super) fn add(&self, socket: &Arc<Socket>, chain: &[CertificateDer<'static>]) {
        let mut connections = self.0.lock();
        if connections.len() == connections.capacity() {
            connections.retain(|(socket, _)| socket.strong_count() > 0);
        }
        connections.push((Arc::downgrade(socket), chain.to_vec()));
    }

    /// Closes the connections whose certificates these authorities do not vouch for.
    pub(super) fn close_untrusted(&self, authorities: &ClientAuthorities) {
        // Copied, so that handshakes do not wait for the verification.
        let connections = self.0.lock().clone();
        for (socket, chain) in connections {
            if let Some(socket) = socket.upgrade()
                && let Err(reason) = authorities.verify(&chain)
            {
                tracing::warn!(client = %socket.address, reason, "connection closed: certificate no longer trusted");
                socket.close();
            }
        }
    }
}

impl ClientCertVerifier for ClientAuthorities {
    fn offer_client_auth(&self) -> bool {
        self.0.offer_client_auth()
    }

    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.0.root_hint_subjects()
    }

    /// Accepts every chain. A certificate identifies a client only through [`ClientAuthorities::verify`].
    fn verify_client_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}
