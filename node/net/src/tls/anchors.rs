//! Divides the authorities of `cacertfile` into trust anchors and intermediates.
//!
//! Nothing above an anchor is checked. So a certificate whose issuer is in the file too must not be an anchor, or that
//! issuer could neither revoke nor constrain it.

use rustls::pki_types::{CertificateDer, TrustAnchor};
use rustls::{CertificateError, Error};
use x509_cert::Version;
use x509_cert::der::oid::ObjectIdentifier;
use x509_cert::ext::pkix::{
    AuthorityKeyIdentifier, BasicConstraints, ExtendedKeyUsage, KeyUsage, SubjectKeyIdentifier,
};

use super::Certificate;
use super::files::Material;
use super::normalize::{Role, normalized};
use super::refusal::{issuer_may_not_sign, refused};

const ANY_PURPOSE: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.29.37.0");

/// The certificate of an issuer.
#[derive(Debug)]
pub(super) struct Authority {
    pub original: Certificate,
    /// What webpki gets to see of it.
    pub normalized: CertificateDer<'static>,
}

impl Authority {
    pub fn new(original: Certificate) -> Option<Self> {
        let normalized = normalized(&original.der, Role::Other).ok()?.into_owned();
        Some(Authority { original, normalized })
    }
}

/// What one end of a connection trusts.
#[derive(Debug, Default)]
pub(super) struct Anchors {
    pub anchors: Vec<TrustAnchor<'static>>,
    /// The certificate of each anchor. Empty if the system's authorities are used.
    roots: Vec<Certificate>,
    pub intermediates: Vec<Authority>,
}

impl Anchors {
    pub fn new(material: &Material) -> Self {
        let Some(file) = &material.cacertfile else {
            return Anchors { anchors: material.roots.roots.clone(), ..Anchors::default() };
        };

        let mut all = Anchors::default();
        for authority in file.certificates.iter().cloned().filter_map(Authority::new) {
            if file.certificates.iter().any(|other| is_below(&authority.original, other)) {
                all.intermediates.push(authority);
            } else if let Ok(anchor) = webpki::anchor_from_trusted_cert(&authority.normalized) {
                all.anchors.push(anchor.to_owned());
                all.roots.push(authority.original);
            }
        }
        all
    }

    /// The certificate of an element of `anchors`. It is found by address: a renewed root makes an equal anchor.
    pub fn root(&self, anchor: &TrustAnchor<'_>) -> Option<&Certificate> {
        self.roots.get(self.anchors.iter().position(|own| std::ptr::addr_eq(own, anchor))?)
    }
}

/// Whether a normalized leaf is this very certificate. The same name and key would not do, because the key's owner could
/// give itself other alternative names.
pub(super) fn is_same(root: &Certificate, leaf: &CertificateDer<'_>) -> bool {
    [Role::Other, Role::Host].into_iter().any(|role| normalized(&root.der, role).is_ok_and(|own| own[..] == leaf[..]))
}

/// Checks that an anchor's own certificate lets it issue a chain with so many intermediates, for this purpose. webpki
/// keeps only an anchor's name, key and name constraints.
pub(super) fn check_issuer(root: &Certificate, intermediates: usize, purpose: webpki::KeyUsage) -> Result<(), Error> {
    let malformed = |_| Error::from(CertificateError::BadEncoding);
    let basic = root.fields.get_extension::<BasicConstraints>().map_err(malformed)?.map(|(_, basic)| basic);
    let has_key_usage = root.fields.get_extension::<KeyUsage>().map_err(malformed)?.is_some();
    let purposes = root.fields.get_extension::<ExtendedKeyUsage>().map_err(malformed)?.map(|(_, purposes)| purposes.0);

    // As in OpenSSL, an old root may do without basic constraints if it has version 1 or states its key usage.
    let is_authority = basic.as_ref().map_or(root.fields.version() == Version::V1 || has_key_usage, |basic| basic.ca);
    if !is_authority {
        return Err(refused(webpki::Error::EndEntityUsedAsCa));
    }
    if !root.may_sign_certificates() {
        return Err(issuer_may_not_sign());
    }
    if basic.and_then(|basic| basic.path_len_constraint).is_some_and(|most| intermediates > usize::from(most)) {
        return Err(refused(webpki::Error::PathLenConstraintViolated));
    }

    let serves =
        |id: &ObjectIdentifier| *id == ANY_PURPOSE || id.arcs().map(|arc| arc as usize).eq(purpose.oid_values());
    if purposes.is_some_and(|purposes| !purposes.iter().any(serves)) {
        return Err(CertificateError::InvalidPurpose.into());
    }
    Ok(())
}

/// Whether `certificate` names another authority as its issuer. Key identifiers tell authorities of one name apart.
pub(super) fn is_below(certificate: &Certificate, issuer: &Certificate) -> bool {
    if !certificate.is_issued_by(issuer)
        || certificate.fields.subject_public_key_info() == issuer.fields.subject_public_key_info()
    {
        return false;
    }
    let wanted = certificate
        .fields
        .get_extension::<AuthorityKeyIdentifier>()
        .ok()
        .flatten()
        .and_then(|(_, id)| id.key_identifier);
    let found = issuer.fields.get_extension::<SubjectKeyIdentifier>().ok().flatten().map(|(_, id)| id.0);
    wanted.zip(found).map_or(!certificate.is_issued_by(certificate), |(wanted, found)| wanted == found)
}
