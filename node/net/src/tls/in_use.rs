//! Tells the authorities that a node depends on from the rest of a bundle, which often has expired roots.

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};

use super::anchors::is_below;
use super::files::Material;
use super::{Certificate, CertificateFile};

/// The encoded authorities that the chain of a peer has led to. They all come from the configured files. The set belongs
/// to the process, so that it outlasts a reload of those files.
static NEEDED: Mutex<BTreeSet<Vec<u8>>> = Mutex::new(BTreeSet::new());

/// Records that a peer depends on an authority of `cacertfile`.
pub(super) fn note(authority: &Certificate) {
    let mut needed = NEEDED.lock().unwrap_or_else(PoisonError::into_inner);
    if !needed.contains(&authority.der[..]) {
        needed.insert(authority.der.to_vec());
    }
}

/// All of `certfile`, and those authorities of `cacertfile` that are above it or that a peer has needed.
pub(super) fn select(material: &Material) -> Vec<CertificateFile> {
    let Some(CertificateFile { path, certificates: listed }) = &material.cacertfile else {
        return material.certfile.iter().cloned().collect();
    };

    let mut chain: Vec<&Certificate> = material.certfile.iter().flat_map(|file| &file.certificates).collect();
    let mut next = 0;
    while let Some(&member) = chain.get(next) {
        next += 1;
        let issuer = listed.iter().filter(|issuer| is_below(member, issuer)).max_by_key(|issuer| issuer.not_after());
        if let Some(issuer) = issuer.filter(|issuer| chain.iter().all(|known| known.der != issuer.der)) {
            chain.push(issuer);
        }
    }

    let needed = NEEDED.lock().unwrap_or_else(PoisonError::into_inner);
    let is_used = |authority: &&Certificate| {
        needed.contains(&authority.der[..]) || chain.iter().any(|member| member.der == authority.der)
    };
    let used: BTreeSet<&[u8]> =
        listed.iter().filter(is_used).map(|used| &latest_renewal(used, listed).der[..]).collect();
    let certificates = listed.iter().filter(|authority| used.contains(&authority.der[..])).cloned().collect();
    material.certfile.iter().cloned().chain([CertificateFile { path: path.clone(), certificates }]).collect()
}

/// A certificate with the same name and key verifies the same chains, so only the last one to expire matters.
fn latest_renewal<'a>(authority: &'a Certificate, listed: &'a [Certificate]) -> &'a Certificate {
    let is_same = |other: &&Certificate| {
        other.fields.subject() == authority.fields.subject()
            && other.fields.subject_public_key_info() == authority.fields.subject_public_key_info()
    };
    listed.iter().filter(is_same).max_by_key(|other| other.not_after()).unwrap_or(authority)
}
