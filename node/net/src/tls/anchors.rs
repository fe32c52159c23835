//! Divides the authorities of `cacertfile` into trust anchors and intermediates.
//!
//! Nothing above an anchor is checked. So a certificate whose issuer is in the file too must not be one, or that issuer
//! could neither revoke nor constrain it.

use rustls::pki_types::{CertificateDer, TrustAnchor};
use x509_cert::ext::pkix::{AuthorityKeyIdentifier, SubjectKeyIdentifier};

use super::Certificate;
use super::files::Material;
use super::normalize::{Role, normalized};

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

/// Whether `certificate` names another authority as its issuer. Key identifiers tell authorities of one name apart.
fn is_below(certificate: &Certificate, issuer: &Certificate) -> bool {
    if !certificate.is_issued_by(issuer)
        || certificate.fields.subject_public_key_info == issuer.fields.subject_public_key_info
    {
        return false;
    }
    let wanted =
        certificate.fields.get::<AuthorityKeyIdentifier>().ok().flatten().and_then(|(_, id)| id.key_identifier);
    let found = issuer.fields.get::<SubjectKeyIdentifier>().ok().flatten().map(|(_, id)| id.0);
    wanted.zip(found).map_or(!certificate.is_issued_by(certificate), |(wanted, found)| wanted == found)
}
