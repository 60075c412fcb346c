//! Reads the names and the validity of a certificate.

use std::ops::Range;

use rustls::pki_types::CertificateDer;
use tidelog_broker::access::subject::Subject;
use tidelog_broker::clock::now_ms;
use tidelog_broker::connections::origin::ClientCertificate;
use webpki::EndEntityCert;
use x509_cert::der::{AnyRef, Decode as _, Tag, Tagged as _};
use x509_cert::time::{Time, Validity};

/// Returns the time in which a certificate is valid, in milliseconds since the Unix epoch.
pub(super) fn validity_ms(certificate: &CertificateDer<'_>) -> Option<Range<i64>> {
    // Only this field is decoded, because `x509_cert` rejects some names and extensions that TLS accepts.
    let fields: Vec<AnyRef<'_>> = Vec::<AnyRef<'_>>::from_der(certificate).ok()?.first()?.decode_as().ok()?;
    // The sequences before it are the algorithm and the issuer (RFC 5280, section 4.1).
    let validity: Validity = fields.iter().filter(|field| field.tag() == Tag::Sequence).nth(2)?.decode_as().ok()?;
    let ms = |time: Time| i64::try_from(time.to_unix_duration().as_millis()).ok();
    Some(ms(validity.not_before)?..ms(validity.not_after)?)
}

/// Returns when the first of some certificates expires, and its position among them.
pub(super) fn earliest_end_ms(certificates: &[CertificateDer<'_>]) -> Option<(i64, usize)> {
    let ends = certificates.iter().enumerate().filter_map(|(position, it)| Some((validity_ms(it)?.end, position)));
    ends.min()
}

/// Returns what identifies a client by its verified chain.
pub(super) fn of_client(chain: &[CertificateDer<'_>]) -> Option<ClientCertificate> {
    let parsed = EndEntityCert::try_from(chain.first()?).ok()?;
    let hosts = parsed.valid_dns_names().map(|name| format!("dns:{}", name.to_ascii_lowercase()));
    let subject = Subject::from_der(parsed.subject()).map(|subject| subject.certificate_name());
    let names = parsed.valid_uri_names().map(|uri| format!("uri:{uri}")).chain(hosts).chain(subject).collect();
    // The verification has not needed a certificate that has expired already.
    let ends = chain.iter().filter_map(|it| Some(validity_ms(it)?.end)).filter(|end_ms| *end_ms > now_ms());
    Some(ClientCertificate { names, expires_ms: ends.min()?.min(validity_ms(&chain[0])?.end) })
}
