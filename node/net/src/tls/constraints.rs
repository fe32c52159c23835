//! Name constraints on directory names, mail addresses and URIs (RFC 5280, 4.2.1.10).
//!
//! webpki checks host names and IP addresses, and refuses every name of another form that is constrained. So these
//! three forms are [hidden](hide) from it and [checked](permits) here.

use x509_cert::attr::AttributeTypeAndValue;
use x509_cert::der::asn1::{Ia5String, OctetString};
use x509_cert::der::oid::{AssociatedOid, ObjectIdentifier};
use x509_cert::der::{Decode, Encode};
use x509_cert::ext::Extension;
use x509_cert::ext::pkix::constraints::name::{GeneralSubtree, GeneralSubtrees};
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::ext::pkix::{NameConstraints, SubjectAltName};
use x509_cert::name::RelativeDistinguishedName;

use super::certificate::{Certificate, text};

const EMAIL_ADDRESS: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.113549.1.9.1");
/// Bounds names times constraints, both of which an intermediate authority can choose.
const MAX_COMPARISONS: usize = 1 << 16;

/// The constraints of one extension that are checked here.
struct Own {
    permitted: Vec<GeneralName>,
    excluded: Vec<GeneralName>,
}

/// Also returns what is left for webpki. `None` if that is everything.
fn split(extension: &Extension) -> Option<(Own, NameConstraints)> {
    let encoded = (extension.extn_id == NameConstraints::OID).then(|| extension.extn_value.as_bytes())?;
    let mut rest = NameConstraints::from_der(encoded).ok()?;
    let own =
        Own { permitted: take_own(&mut rest.permitted_subtrees), excluded: take_own(&mut rest.excluded_subtrees) };
    (own.permitted.len() + own.excluded.len() > 0).then_some((own, rest))
}

fn take_own(subtrees: &mut Option<GeneralSubtrees>) -> Vec<GeneralName> {
    use GeneralName::{DirectoryName, Rfc822Name, UniformResourceIdentifier};
    let is_own = |subtree: &GeneralSubtree| {
        matches!(subtree.base, DirectoryName(_) | Rfc822Name(_) | UniformResourceIdentifier(_))
            && subtree.minimum == 0
            && subtree.maximum.is_none()
    };
    let (own, rest): (Vec<_>, Vec<_>) = subtrees.take().into_iter().flatten().partition(is_own);
    *subtrees = Some(rest).filter(|rest| !rest.is_empty());
    own.into_iter().map(|subtree| subtree.base).collect()
}

/// Removes from an extension what [`permits`] checks. Returns whether there was any.
pub(super) fn hide(extension: &mut Extension) -> bool {
    let Some(Ok(rest)) = split(extension).map(|(_, rest)| rest.to_der().and_then(OctetString::new)) else {
        return false;
    };
    extension.extn_value = rest;
    true
}

/// Whether an issuer permits the names of a certificate below it. `None` is one that cannot be parsed.
pub(super) fn permits(issuer: &Certificate, subject: Option<&Certificate>) -> bool {
    issuer.fields.extensions().into_iter().flatten().filter_map(split).all(|(own, _)| {
        subject.and_then(names).is_some_and(|names| {
            names.len() * (own.permitted.len() + own.excluded.len()) <= MAX_COMPARISONS
                && names.iter().all(|name| own.permits(name))
        })
    })
}

impl Own {
    /// Only the constraints of a name's own form apply to it. A malformed name passes none of them.
    fn permits(&self, name: &GeneralName) -> bool {
        let applies = |base: &&GeneralName| std::mem::discriminant(*base) == std::mem::discriminant(name);
        let mut permitted = self.permitted.iter().filter(applies).peekable();
        (permitted.peek().is_none() || permitted.any(|base| is_within(name, base) == Some(true)))
            && self.excluded.iter().filter(applies).all(|base| is_within(name, base) == Some(false))
    }
}

/// The alternative names, the subject, and the mail addresses in the subject.
fn names(certificate: &Certificate) -> Option<Vec<GeneralName>> {
    let subject = certificate.fields.subject();
    let mut names =
        certificate.fields.get_extension::<SubjectAltName>().ok()?.map(|(_, names)| names.0).unwrap_or_default();
    if !subject.is_empty() {
        names.push(GeneralName::DirectoryName(subject.clone()));
    }
    for address in subject.iter().filter(|attribute| attribute.oid == EMAIL_ADDRESS) {
        names.push(GeneralName::Rfc822Name(Ia5String::new(&text(&address.value)?).ok()?));
    }
    Some(names)
}

/// `None` if the name is malformed.
fn is_within(name: &GeneralName, base: &GeneralName) -> Option<bool> {
    match (name, base) {
        (GeneralName::DirectoryName(name), GeneralName::DirectoryName(base)) => Some(
            base.len() <= name.len()
                && base.iter_rdn().zip(name.iter_rdn()).all(|(a, b)| comparable(a) == comparable(b)),
        ),
        (GeneralName::Rfc822Name(name), GeneralName::Rfc822Name(base)) => {
            let (mailbox, host) = name.as_str().rsplit_once('@')?;
            let (only, domain) = base.as_str().rsplit_once('@').unwrap_or(("", base.as_str()));
            Some(is_in_domain(host, domain)? && (only.is_empty() || only == mailbox))
        }
        (GeneralName::UniformResourceIdentifier(name), GeneralName::UniformResourceIdentifier(base)) => {
            let uri: ureq::http::Uri = name.as_str().parse().ok()?;
            is_in_domain(uri.scheme().and(uri.host())?, base.as_str())
        }
        _ => None,
    }
}

/// A domain with a leading dot stands for the hosts below it, and any other for one host.
fn is_in_domain(host: &str, domain: &str) -> Option<bool> {
    let [host, domain] = [host, domain].map(str::to_ascii_lowercase);
    let is_well_formed = host.split('.').all(|label| !label.is_empty());
    is_well_formed.then(|| if domain.starts_with('.') { host.ends_with(&domain) } else { host == domain })
}

/// The attributes of one part of a name, whatever their order, string type, case and spacing.
fn comparable(part: &RelativeDistinguishedName) -> Vec<(ObjectIdentifier, Vec<u8>)> {
    let value = |attribute: &AttributeTypeAndValue| match text(&attribute.value) {
        Some(text) => text.split_ascii_whitespace().collect::<Vec<_>>().join(" ").to_ascii_lowercase().into_bytes(),
        None => attribute.value.to_der().unwrap_or_default(),
    };
    let mut attributes: Vec<_> = part.iter().map(|attribute| (attribute.oid, value(attribute))).collect();
    attributes.sort();
    attributes
}
