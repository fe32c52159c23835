//! Lets rustls verify certificates that OpenSSL and Erlang accept, and that its parser does not.
//!
//! | certificate | verified as |
//! |---|---|
//! | X.509 version 1, as `openssl x509 -req` makes it | version 3 without extensions, so never as an authority |
//! | a critical extension about policies | not critical: no policy is asked for or checked, as in OpenSSL by default |
//! | name constraints that webpki lacks | without them: [`constraints`] checks those |
//! | a server's without `subjectAltName` | with its common name as the alternative name (RFC 6125, 6.4.4), so name constraints apply to it |
//!
//! Such a certificate is rewritten, and carries its original fields in one more extension. Its signature is checked
//! against those, and only if rewriting them gives exactly this certificate. All other checks remain those of rustls.

use std::net::IpAddr;
use std::sync::LazyLock;

use rustls::crypto::{WebPkiSupportedAlgorithms, aws_lc_rs};
use rustls::pki_types::{
    AlgorithmIdentifier, CertificateDer, DnsName, InvalidSignature, SignatureVerificationAlgorithm,
};
use rustls::{CertificateError, Error};
use x509_cert::Version;
use x509_cert::der::asn1::{Any, AnyRef, BitString, Ia5String, OctetString};
use x509_cert::der::oid::{AssociatedOid, ObjectIdentifier};
use x509_cert::der::{Decode, Encode, Reader, Sequence, SliceReader};
use x509_cert::ext::Extension;
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::ext::pkix::{CertificatePolicies, InhibitAnyPolicy, PolicyConstraints, PolicyMappings, SubjectAltName};
use x509_cert::name::Name;

use super::certificate::{Certificate, common_names};
use super::constraints;

/// A certificate's signed part (RFC 5280, 4.1) that can be changed, which the X.509 library's type cannot.
#[derive(Sequence)]
struct Fields {
    #[asn1(context_specific = "0", default = "Default::default")]
    version: Version,
    serial_number: Any,
    algorithm: Any,
    issuer: Any,
    validity: Any,
    subject: Name,
    public_key: Any,
    #[asn1(context_specific = "1", tag_mode = "IMPLICIT", optional = "true")]
    issuer_id: Option<BitString>,
    #[asn1(context_specific = "2", tag_mode = "IMPLICIT", optional = "true")]
    subject_id: Option<BitString>,
    #[asn1(context_specific = "3", tag_mode = "EXPLICIT", optional = "true")]
    extensions: Option<Vec<Extension>>,
}

/// A whole certificate.
#[derive(Sequence)]
struct Signed {
    fields: Fields,
    algorithm: Any,
    signature: Any,
}

/// The extension with the original fields. It is from the experimental arc, and never leaves this process.
const ORIGINAL: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.3.6.1.3.5672.1");

/// RFC 5280 wants the last three to be critical.
const POLICY_EXTENSIONS: [ObjectIdentifier; 4] =
    [CertificatePolicies::OID, PolicyMappings::OID, PolicyConstraints::OID, InhibitAnyPolicy::OID];

/// Whether a certificate is checked against a host name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    Host,
    Other,
}

/// The certificate that rustls is to verify for one that the other end sent.
pub(super) fn normalized<'a>(der: &'a CertificateDer<'_>, role: Role) -> Result<CertificateDer<'a>, Error> {
    let unchanged = CertificateDer::from(der.as_ref());
    let Ok(mut certificate) = Signed::from_der(der) else { return Ok(unchanged) };
    // Refuse a certificate that already has the extension of a rewritten one. A client could otherwise rewrite its own
    // certificate, and so gain an alternative name to log in with.
    if extension(&certificate.fields, ORIGINAL).is_some() {
        return Err(CertificateError::BadEncoding.into());
    }
    // `constraints` can check only a certificate that parses, so any other keeps its constraints for rustls to refuse.
    if Certificate::parse(der).is_err() {
        return Ok(unchanged);
    }
    let Some(fields) = signed_part(der).and_then(|signed| rewrite(signed, role)) else { return Ok(unchanged) };
    certificate.fields = fields;
    Ok(certificate.to_der().map_or(unchanged, CertificateDer::from))
}

fn signed_part(certificate: &[u8]) -> Option<&[u8]> {
    SliceReader::new(AnyRef::from_der(certificate).ok()?.value()).ok()?.tlv_bytes().ok()
}

fn extension(fields: &Fields, id: ObjectIdentifier) -> Option<&Extension> {
    fields.extensions.iter().flatten().find(|extension| extension.extn_id == id)
}

/// `None` if nothing needs to change.
fn rewrite(original: &[u8], role: Role) -> Option<Fields> {
    let mut fields = Fields::from_der(original).ok()?;
    let mut changed = fields.version != Version::V3;
    // Do not rewrite an older certificate that has extensions. Only version 3 allows them, and the rewrite would make
    // them valid.
    if changed && fields.extensions.is_some() {
        return None;
    }
    let name =
        (role == Role::Host && extension(&fields, SubjectAltName::OID).is_none()).then(|| host_name(&fields)).flatten();
    let extensions = fields.extensions.get_or_insert_default();
    for policies in extensions.iter_mut().filter(|extension| POLICY_EXTENSIONS.contains(&extension.extn_id)) {
        changed |= std::mem::take(&mut policies.critical);
    }
    for extension in extensions.iter_mut() {
        changed |= constraints::hide(extension);
    }
    let mut add = |extn_id, value: Vec<u8>| {
        extensions.push(Extension { extn_id, critical: false, extn_value: OctetString::new(value).ok()? });
        Some(())
    };
    if let Some(name) = name {
        add(SubjectAltName::OID, SubjectAltName(vec![name]).to_der().ok()?)?;
        changed = true;
    }
    add(ORIGINAL, original.to_vec())?;
    fields.version = Version::V3;
    changed.then_some(fields)
}

/// The most specific common name, if it can name a host.
fn host_name(fields: &Fields) -> Option<GeneralName> {
    let name = common_names(&fields.subject).last()??;
    match name.parse::<IpAddr>() {
        Ok(IpAddr::V4(ip)) => OctetString::new(ip.octets()).ok().map(GeneralName::IpAddress),
        Ok(IpAddr::V6(ip)) => OctetString::new(ip.octets()).ok().map(GeneralName::IpAddress),
        Err(_) => {
            DnsName::try_from(name.strip_prefix("*.").unwrap_or(&name)).ok()?;
            Ia5String::new(&name).ok().map(GeneralName::DnsName)
        }
    }
}

/// What the issuer signed, if `fields` are the result of [`rewrite`].
fn original_of(fields: &[u8]) -> Option<Vec<u8>> {
    let original = extension(&Fields::from_der(fields).ok()?, ORIGINAL)?.extn_value.as_bytes().to_vec();
    let gives_these =
        |role| rewrite(&original, role).and_then(|again| again.to_der().ok()).is_some_and(|again| again == fields);
    [Role::Host, Role::Other].into_iter().any(gives_these).then_some(original)
}

/// Checks the signature of a rewritten certificate against its original fields, and any other as it is.
#[derive(Debug)]
struct OverOriginal(&'static dyn SignatureVerificationAlgorithm);

impl SignatureVerificationAlgorithm for OverOriginal {
    fn verify_signature(&self, public_key: &[u8], message: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        self.0.verify_signature(public_key, original_of(message).as_deref().unwrap_or(message), signature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.0.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.0.signature_alg_id()
    }
}

/// The provider's algorithms, for chains of [`normalized`] certificates. Those of the handshake are unchanged.
pub(super) fn algorithms() -> WebPkiSupportedAlgorithms {
    static PLAIN: LazyLock<WebPkiSupportedAlgorithms> =
        LazyLock::new(|| aws_lc_rs::default_provider().signature_verification_algorithms);
    static WRAPPED: LazyLock<Vec<OverOriginal>> =
        LazyLock::new(|| PLAIN.all.iter().copied().map(OverOriginal).collect());
    static ALL: LazyLock<Vec<&dyn SignatureVerificationAlgorithm>> =
        LazyLock::new(|| WRAPPED.iter().map(|algorithm| algorithm as _).collect());
    WebPkiSupportedAlgorithms { all: &ALL, mapping: PLAIN.mapping }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn only_the_exact_rewrite_borrows_a_signature_and_nobody_may_send_one() {
        let request = "req -x509 -newkey ed25519 -nodes -keyout /dev/null -subj /CN=host -outform DER";
        let sent = CertificateDer::from(Command::new("openssl").args(request.split(' ')).output().unwrap().stdout);
        assert_eq!(normalized(&sent, Role::Other).unwrap(), sent);
        let rewritten = normalized(&sent, Role::Host).unwrap();
        let signed = signed_part(&rewritten).unwrap();
        assert_eq!(original_of(signed).as_deref(), signed_part(&sent));

        let mut changed = Fields::from_der(signed).unwrap();
        changed.subject = "CN=other".parse().unwrap();
        assert_eq!(original_of(&changed.to_der().unwrap()), None);
        assert!(normalized(&rewritten, Role::Other).is_err());
    }
}
