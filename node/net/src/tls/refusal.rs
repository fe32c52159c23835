//! Says why a certificate is refused, and what to do about it, where rustls has only the name of a variant.

use std::sync::Arc;

use rustls::{CertificateError, Error, OtherError};

const UNSUPPORTED_SIGNATURE: &str = "it or one of its issuers is signed with SHA-1, MD5 or another algorithm that is not \
                                     supported; issue it again with `-sha256`";
const UNSUPPORTED_KEY: &str = "its chain has a type of key that is not supported; use RSA of 2048 to 8192 bits, ECDSA on \
                               P-256, P-384 or P-521, or Ed25519";

#[derive(Debug, thiserror::Error)]
#[error("invalid peer certificate: {0}")]
struct Refusal(String);

/// The error for a chain that webpki has refused. Its variant decides which alert the other end gets.
pub(super) fn refused(error: webpki::Error) -> Error {
    use webpki::Error as Pki;
    let reason = match error {
        Pki::UnknownIssuer => CertificateError::UnknownIssuer,
        Pki::CertRevoked => CertificateError::Revoked,
        Pki::UnknownRevocationStatus => CertificateError::UnknownRevocationStatus,
        Pki::InvalidSignatureForPublicKey => CertificateError::BadSignature,
        Pki::RequiredEkuNotFoundContext(_) => CertificateError::InvalidPurpose,
        Pki::InvalidCertValidity => CertificateError::Expired,
        Pki::CertExpired { time, not_after } => CertificateError::ExpiredContext { time, not_after },
        Pki::CertNotValidYet { time, not_before } => CertificateError::NotValidYetContext { time, not_before },
        Pki::BadDer | Pki::BadDerTime | Pki::TrailingData(_) => CertificateError::BadEncoding,
        other => CertificateError::Other(OtherError(Arc::new(other))),
    };
    explained(reason.into())
}

/// Adds an explanation to a certificate error for which rustls has none.
pub(super) fn explained(error: Error) -> Error {
    let Error::InvalidCertificate(reason) = &error else { return error };
    let sentence = match reason {
        CertificateError::UnsupportedSignatureAlgorithmContext { .. } => UNSUPPORTED_SIGNATURE.to_owned(),
        CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => UNSUPPORTED_KEY.to_owned(),
        CertificateError::BadSignature => {
            "BadSignature: it was not signed by the authority of that name in cacertfile, or an RSA key in its chain has \
             fewer than 2048 bits"
                .to_owned()
        }
        CertificateError::Other(OtherError(other)) => match other.downcast_ref() {
            Some(reason) => sentence(reason),
            None => return error,
        },
        _ => return error,
    };
    Error::Other(OtherError(Arc::new(Refusal(sentence))))
}

/// For a chain that needs an intermediate whose `keyUsage` forbids signing certificates.
pub(super) fn issuer_may_not_sign() -> Error {
    let sentence = "one of its issuers may not sign certificates; issue that one again with \
                    `keyUsage=keyCertSign,cRLSign`";
    Error::Other(OtherError(Arc::new(Refusal(sentence.to_owned()))))
}

fn sentence(reason: &webpki::Error) -> String {
    let sentence = match reason {
        webpki::Error::UnsupportedSignatureAlgorithmContext(_) => UNSUPPORTED_SIGNATURE,
        webpki::Error::UnsupportedSignatureAlgorithmForPublicKeyContext(_) => UNSUPPORTED_KEY,
        webpki::Error::InvalidCrlSignatureForPublicKey => {
            "the list of one of its issuers was signed with another key; add that issuer's own list to crlfile"
        }
        webpki::Error::CaUsedAsEndEntity => {
            "it is the certificate of an authority; issue one with `basicConstraints=CA:FALSE` from it"
        }
        webpki::Error::EndEntityUsedAsCa => {
            "one of its issuers is not an authority; issue that one again with `basicConstraints=critical,CA:TRUE`"
        }
        webpki::Error::UnsupportedCriticalExtension => {
            "its chain has a critical extension that is not supported; find it with `openssl x509 -text`, and issue that \
             certificate without `critical`"
        }
        webpki::Error::NameConstraintViolation => {
            "one of its issuers may not issue certificates for its names; use a name that the issuer's `nameConstraints` permit"
        }
        webpki::Error::PathLenConstraintViolated => {
            "its chain is longer than the `pathlen` of one of its issuers permits; issue it closer to the root"
        }
        webpki::Error::MaximumPathDepthExceeded => {
            "its chain has more than six intermediates; issue it closer to the root"
        }
        other => return format!("it breaks a rule of RFC 5280 ({other}); check it with `openssl verify -x509_strict`"),
    };
    sentence.to_owned()
}
