//! Chooses the revocation lists for a path. webpki checks them, but takes the first that has the issuer's name.

use std::cmp::Reverse;
use std::time::Duration;

use rustls::pki_types::{CertificateRevocationListDer, SubjectPublicKeyInfoDer};
use webpki::{CertRevocationList, OwnedCertRevocationList, RawPublicKeyEntity, VerifiedPath};
use x509_cert::der::asn1::{AnyRef, BitStringRef};
use x509_cert::der::{self, Decode, Reader, SliceReader};
use x509_cert::time::Time;

use super::normalize::algorithms;

/// The lists of `crlfile`, the newest first.
#[derive(Debug)]
pub(super) struct RevocationLists(Vec<List>);

#[derive(Debug)]
struct List {
    parsed: CertRevocationList<'static>,
    der: CertificateRevocationListDer<'static>,
}

impl RevocationLists {
    pub fn new(encoded: &[CertificateRevocationListDer<'static>]) -> Result<Self, webpki::Error> {
        let mut lists = Vec::new();
        for der in encoded {
            lists.push(List { parsed: OwnedCertRevocationList::from_der(der)?.into(), der: der.clone() });
        }
        lists.sort_by_key(|list| Reverse(list.this_update().ok()));
        Ok(RevocationLists(lists))
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether any list is dated after this time since 1970.
    pub fn has_any_after(&self, time: Duration) -> bool {
        self.0.first().is_some_and(|newest| newest.is_after(time))
    }

    /// The lists of the issuers in a path. One that is dated after `as_of` applies only if its key has no other.
    pub fn of_path(&self, path: &VerifiedPath<'_>, as_of: Duration) -> Vec<&CertRevocationList<'static>> {
        let intermediates = path.intermediate_certificates().map(|ca| (ca.subject(), ca.subject_public_key_info()));
        let anchor = (path.anchor().subject.as_ref(), webpki::spki_for_anchor(path.anchor()));

        let mut chosen = Vec::new();
        for (name, key) in intermediates.chain([anchor]) {
            let mut named: Vec<&List> = self.0.iter().filter(|list| list.parsed.issuer() == name).collect();
            // A renewed authority has a list for each of its keys, so put the lists signed by this key first. Keep the
            // others, so that webpki refuses the path if no list's signature is valid.
            if named.len() > 1 {
                named.sort_by_cached_key(|list| (list.is_signed_by(&key) != Ok(true), list.is_after(as_of)));
            }
            chosen.extend(named.into_iter().map(|list| &list.parsed));
        }
        chosen
    }
}

impl List {
    /// A reader of the signed part, the algorithm and the signature (RFC 5280, 5.1).
    fn parts(&self) -> der::Result<SliceReader<'_>> {
        SliceReader::new(AnyRef::from_der(&self.der)?.value())
    }

    fn this_update(&self) -> der::Result<Duration> {
        let mut fields = SliceReader::new(AnyRef::decode(&mut self.parts()?)?.value())?;
        // The version, the algorithm and the issuer come first.
        for _ in 0..3 {
            fields.tlv_bytes()?;
        }
        Ok(Time::decode(&mut fields)?.to_unix_duration())
    }

    fn is_after(&self, time: Duration) -> bool {
        self.this_update().is_ok_and(|issued| issued > time)
    }

    fn is_signed_by(&self, key: &SubjectPublicKeyInfoDer<'_>) -> der::Result<bool> {
        let mut parts = self.parts()?;
        let signed = parts.tlv_bytes()?;
        let id = AnyRef::decode(&mut parts)?.value();
        let signature = BitStringRef::decode(&mut parts)?.raw_bytes();

        let Ok(key) = RawPublicKeyEntity::try_from(key) else { return Ok(false) };
        let mut candidates = algorithms().all.iter().filter(|algorithm| algorithm.signature_alg_id().as_ref() == id);
        Ok(candidates.any(|algorithm| key.verify_signature(*algorithm, signed, signature).is_ok()))
    }
}
