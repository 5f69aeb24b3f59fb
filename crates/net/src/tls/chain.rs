//! Completes a certificate's chain with the intermediate certificates among the trusted ones.
//!
//! A peer may trust only the root. Tools such as certbot put the intermediates into a file of their own,
//! which users name as `tls-ca-cert-file`. OpenSSL then sends them along, so Redis and Valkey do.
//!
//! Issuers are found by their names. The peer verifies the signatures, and ignores what it does not need.

use rustls::pki_types::CertificateDer;
use x509_cert::der::Decode;

use super::subject::Certificate;

/// Appends the issuers of a lone certificate, and theirs in turn, without the roots. A longer chain is the
/// user's choice, and stays as it is.
pub(super) fn complete(
    chain: &mut Vec<CertificateDer<'static>>,
    known: &[CertificateDer<'static>],
) {
    if chain.len() > 1 {
        return;
    }

    let parse = |der: &CertificateDer<'_>| {
        let certificate = Certificate::from_der(der).ok()?;
        let facts = certificate.tbs_certificate();
        let names = (facts.subject().clone(), facts.issuer().clone());
        Some(names).filter(|(subject, issuer)| subject != issuer)
    };
    let intermediates = Vec::from_iter(known.iter().filter_map(|der| Some((der, parse(der)?.0))));

    let mut next = 0;
    while let Some(der) = chain.get(next) {
        next += 1;
        let Some((_, issuer)) = parse(der) else { continue };
        for (der, subject) in &intermediates {
            if *subject == issuer && !chain.contains(der) {
                chain.push((*der).clone());
            }
        }
    }
}
