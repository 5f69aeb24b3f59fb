//! The names in a client certificate that can select an ACL user, and a certificate's expiry.
//!
//! rustls has verified the certificate before. One that cannot be parsed has no names. A name with
//! a zero byte is ignored, because the tool that signed it may have seen only its first part.
//!
//! Source: RFC 5280, sections 4.1 and 4.2.1.6.

use x509_cert::certificate::{CertificateInner, Raw};
use x509_cert::der::Decode;
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::ext::pkix::{ExtendedKeyUsage, SubjectAltName};

/// The `Raw` profile also accepts the overlong serial numbers that some authorities issue.
pub(super) type Certificate = CertificateInner<Raw>;

fn usable(name: &[u8]) -> Option<Vec<u8>> {
    (!name.is_empty() && !name.contains(&0)).then(|| name.to_vec())
}

/// The subject's first common name (CN). `der` is the encoded certificate.
pub fn common_name(der: &[u8]) -> Option<Vec<u8>> {
    let name =
        Certificate::from_der(der).ok()?.tbs_certificate().subject().common_name().ok()??;
    usable(name.value().as_bytes())
}

/// The subject alternative names that are URIs, in order. `der` is the encoded certificate.
pub fn uris(der: &[u8]) -> Vec<Vec<u8>> {
    let Ok(certificate) = Certificate::from_der(der) else { return Vec::new() };
    let Ok(Some((_, SubjectAltName(names)))) = certificate.tbs_certificate().get_extension() else {
        return Vec::new();
    };
    let uri = |name: &GeneralName| match name {
        GeneralName::UniformResourceIdentifier(uri) => usable(uri.as_bytes()),
        _ => None,
    };
    names.iter().filter_map(uri).collect()
}

/// Whether a certificate lists its purposes, and identifying a client is not among them.
pub(super) fn is_server_only(der: &[u8]) -> bool {
    const CLIENT_AUTH: &str = "1.3.6.1.5.5.7.3.2";
    let Ok(certificate) = Certificate::from_der(der) else { return false };
    let Ok(Some((_, ExtendedKeyUsage(purposes)))) = certificate.tbs_certificate().get_extension()
    else {
        return false;
    };
    !purposes.iter().any(|purpose| purpose.to_string() == CLIENT_AUTH)
}

/// The end of a certificate's validity, in Unix seconds. `der` is the encoded certificate.
pub fn expiry_s(der: &[u8]) -> Option<i64> {
    let not_after = Certificate::from_der(der).ok()?.tbs_certificate().validity().not_after;
    not_after.to_unix_duration().as_secs().try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tls::testing::{Authority, URN};

    #[test]
    fn the_names_of_a_real_certificate_are_read() {
        let der = Authority::new().issue("alice").0.der().to_vec();
        assert_eq!(common_name(&der), Some(b"alice".to_vec()));
        assert_eq!(uris(&der), [format!("{URN}alice").into_bytes()]);
        // Parsing a truncated or corrupted certificate never panics.
        for at in 0..der.len() {
            drop((common_name(&der[..at]), uris(&der[..at])));
            for flip in [1, 0x80, 0xff] {
                let mut bent = der.clone();
                bent[at] ^= flip;
                drop((common_name(&bent), uris(&bent)));
            }
        }
    }

    #[test]
    fn a_certificate_is_for_servers_only_if_its_purposes_say_so() {
        use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
        for (purposes, expected) in
            [(vec![], false), (vec![ServerAuth], true), (vec![ServerAuth, ClientAuth], false)]
        {
            let mut params = rcgen::CertificateParams::default();
            params.extended_key_usages = purposes;
            let certificate = params.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap();
            assert_eq!(is_server_only(certificate.der()), expected);
        }
    }

    #[test]
    fn a_name_with_a_zero_byte_is_ignored() {
        let der = Authority::new().issue("admin\0.example").0.der().to_vec();
        assert_eq!((common_name(&der), uris(&der)), (None, Vec::new()));
    }
}
