//! Reads the names and the validity of a certificate.

use std::ops::Range;
use std::time::Duration;

use rustls::pki_types::{CertificateDer, UnixTime};
use tidelog_broker::access::subject::Subject;
use tidelog_broker::clock::now_ms;
use tidelog_broker::connections::origin::ClientCertificate;
use webpki::{EndEntityCert, Error, KeyUsage};

/// The first second of the year 10000, which no certificate reaches.
const END_OF_TIME: Duration = Duration::from_secs(253_402_300_800);

/// Returns the time in which a certificate is valid, in milliseconds since the Unix epoch.
pub(super) fn validity_ms(certificate: &CertificateDer<'_>) -> Option<Range<i64>> {
    let certificate = EndEntityCert::try_from(certificate).ok()?;
    // `webpki` reveals the two dates only in the errors for a time outside of them, which it checks first.
    let refusal = |time| {
        let time = UnixTime::since_unix_epoch(time);
        certificate.verify_for_usage(&[], &[], &[], time, KeyUsage::server_auth(), None, None).err()
    };
    let ms = |time: UnixTime| i64::try_from(time.as_secs() * 1000).ok();
    let from_ms =
        if let Some(Error::CertNotValidYet { not_before, .. }) = refusal(Duration::ZERO) { ms(not_before)? } else { 0 };
    let Some(Error::CertExpired { not_after, .. }) = refusal(END_OF_TIME) else { return None };
    Some(from_ms..ms(not_after)?)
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
