//! Finds a valid path from a certificate to a trust anchor.
//!
//! webpki builds the paths and checks signatures, dates, purposes, lengths and revocation. It offers each path that
//! passes to [`ChainVerifier::check_path`], which adds what OpenSSL and Erlang check and webpki does not.

use std::cell::OnceCell;
use std::time::{Duration, UNIX_EPOCH};

use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::{CertificateError, Error};
use webpki::{EndEntityCert, KeyUsage, RevocationOptionsBuilder, UnknownStatusPolicy, VerifiedPath};

use super::anchors::{self, Anchors, Authority};
use super::files::Material;
use super::normalize::algorithms;
use super::refusal::{issuer_may_not_sign, refused};
use super::revocation::RevocationLists;
use super::{Certificate, TlsError, TlsOptions, constraints, in_use};

/// Verifies chains for one purpose, as `cacertfile`, `crlfile` and `depth` say.
#[derive(Debug)]
pub(super) struct ChainVerifier {
    trusted: Anchors,
    lists: RevocationLists,
    depth: Option<u8>,
    usage: KeyUsage,
}

impl ChainVerifier {
    pub fn new(options: &TlsOptions, material: &Material, usage: KeyUsage) -> Result<Self, TlsError> {
        let trusted = Anchors::new(material);
        if trusted.anchors.is_empty() {
            return Err(TlsError::Missing("cacertfile"));
        }
        let lists = RevocationLists::new(&material.crls).map_err(|error| {
            TlsError::file(&options.crlfile.clone().unwrap_or_default(), format!("a list cannot be parsed: {error}"))
        })?;
        Ok(ChainVerifier { trusted, lists, depth: options.depth, usage })
    }

    /// Takes a normalized leaf, and the intermediates as the other end sent them.
    pub fn verify(&self, leaf: &CertificateDer<'_>, sent: &[CertificateDer<'_>], now: UnixTime) -> Result<(), Error> {
        // Leave out any intermediate that cannot be parsed, because it may hide a restriction. Do not refuse the whole
        // chain, which may carry certificates that its path does not need.
        let sent: Vec<_> = sent.iter().filter_map(|der| Authority::new(Certificate::parse(der).ok()?)).collect();
        let unlisted = sent.iter().filter(|authority| !self.is_listed(&authority.original));
        let pool: Vec<&Authority> = self.trusted.intermediates.iter().chain(unlisted).collect();
        let encoded: Vec<_> = pool.iter().map(|authority| CertificateDer::from(&authority.normalized[..])).collect();

        // Remember the first error of `check_path`. It concerns a path that webpki accepted, so it is more useful than
        // webpki's errors about the other candidates.
        let first_fault = OnceCell::new();
        let expired_root = OnceCell::new();
        let check = |path: &VerifiedPath<'_>| {
            self.check_path(path, &pool, now).map_err(|fault| {
                if let Some(root) =
                    self.trusted.root(path.anchor()).filter(|_| fault == CertificateError::Expired.into())
                {
                    expired_root.get_or_init(|| root);
                }
                first_fault.get_or_init(|| fault);
                webpki::Error::UnknownIssuer
            })
        };
        let leaf = EndEntityCert::try_from(leaf).map_err(refused)?;
        let anchors = &self.trusted.anchors;
        let found = leaf.verify_for_usage(algorithms().all, anchors, &encoded, now, self.usage, None, Some(&check));
        let error = match found {
            Ok(path) => {
                self.note_authorities(&path);
                return Ok(());
            }
            Err(error) => error,
        };

        // An expired root that keeps a peer out is in use too.
        expired_root.into_inner().into_iter().for_each(in_use::note);
        if first_fault.get() == Some(&CertificateError::Expired.into()) {
            tracing::warn!("certificate refused: its authority in cacertfile has expired or is not valid yet");
        }
        Err(first_fault.into_inner().unwrap_or_else(|| refused(error)))
    }

    fn note_authorities(&self, path: &VerifiedPath<'_>) {
        let is_on_path =
            |listed: &&Authority| path.intermediate_certificates().any(|link| listed.normalized == link.der());
        let intermediates = self.trusted.intermediates.iter().filter(is_on_path).map(|listed| &listed.original);
        intermediates.chain(self.trusted.root(path.anchor())).for_each(in_use::note);
    }

    /// Whether an intermediate is in `cacertfile`.
    fn is_listed(&self, certificate: &Certificate) -> bool {
        self.trusted.intermediates.iter().any(|listed| listed.original.der == certificate.der)
    }

    fn check_path(&self, path: &VerifiedPath<'_>, pool: &[&Authority], now: UnixTime) -> Result<(), Error> {
        // Collect the original intermediates, from the leaf's issuer upwards.
        let mut intermediates = Vec::new();
        for link in path.intermediate_certificates() {
            let authority = pool.iter().find(|authority| authority.normalized == link.der());
            intermediates.push(&authority.ok_or(CertificateError::UnknownIssuer)?.original);
        }
        let unlisted = intermediates.iter().take_while(|issuer| !self.is_listed(issuer)).count();
        if self.depth.is_some_and(|depth| unlisted > depth.into()) {
            return Err(CertificateError::UnknownIssuer.into());
        }
        if !intermediates.iter().all(|issuer| issuer.may_sign_certificates()) {
            return Err(issuer_may_not_sign());
        }

        // Check the root's validity period here. webpki's trust anchors have no dates, and expired roots are often left
        // in the file.
        let root = self.trusted.root(path.anchor());
        if root.is_some_and(|root| !root.is_valid_at(UNIX_EPOCH + Duration::from_secs(now.as_secs()))) {
            return Err(CertificateError::Expired.into());
        }

        // A self-signed certificate in the file vouches for itself, even if it may not issue others.
        if let Some(root) = root.filter(|root| !anchors::is_same(root, &path.end_entity().der())) {
            let length = intermediates.iter().filter(|ca| !ca.is_issued_by(ca)).count();
            anchors::check_issuer(root, length, self.usage)?;
        }

        let leaf = Certificate::parse(&path.end_entity().der()).ok();
        for (height, issuer) in intermediates.iter().copied().chain(root).enumerate() {
            // A self-issued certificate, as for an authority's next key, is exempt from name constraints (RFC 5280,
            // 6.1.3).
            let below = intermediates[..height].iter().copied().filter(|ca| !ca.is_issued_by(ca)).map(Some);
            if !below.chain([leaf.as_ref()]).all(|subject| constraints::permits(issuer, subject)) {
                return Err(refused(webpki::Error::NameConstraintViolation));
            }
        }

        // Honour a revocation list with a future date at once, since its issuer's clock may be fast. Check the current
        // list too, so that the future one cannot lift a revocation early.
        let today = Duration::from_secs(now.as_secs());
        if self.lists.has_any_after(today) {
            self.check_revocation(path, unlisted, now, Duration::MAX).map_err(refused)?;
        }
        self.check_revocation(path, unlisted, now, today).map_err(refused)
    }

    /// The leaf and the `unlisted` intermediates above it each need a list that covers them. One that the operator has
    /// put into `cacertfile` needs none, but must be in none. The lists are those in force at `as_of`.
    fn check_revocation(
        &self,
        path: &VerifiedPath<'_>,
        unlisted: usize,
        now: UnixTime,
        as_of: Duration,
    ) -> Result<(), webpki::Error> {
        if self.lists.is_empty() {
            return Ok(());
        }
        let lists = self.lists.of_path(path, as_of);
        let options = RevocationOptionsBuilder::new(&lists).map_err(|_| webpki::Error::UnknownRevocationStatus)?;
        let links: Vec<_> = path.intermediate_certificates().map(|link| link.der()).collect();
        let verify = |anchor, length: usize, policy| {
            let anchors = [anchor];
            let options = Some(options.with_status_policy(policy).build());
            let leaf = path.end_entity();
            leaf.verify_for_usage(algorithms().all, &anchors, &links[..length], now, self.usage, options, None)
                .map(drop)
        };

        match links.get(unlisted) {
            None => verify(path.anchor().clone(), links.len(), UnknownStatusPolicy::Deny),
            Some(listed) => {
                verify(webpki::anchor_from_trusted_cert(listed)?, unlisted, UnknownStatusPolicy::Deny)?;
                verify(path.anchor().clone(), links.len(), UnknownStatusPolicy::Allow)
            }
        }
    }
}
