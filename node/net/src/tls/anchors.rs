//! The authorities that are trusted at a given time.
//!
//! rustls keeps only the name and the key of a trust anchor, and would trust it for ever. OpenSSL and Erlang do not, so
//! authorities that have expired are often left in `cacertfile`.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use arc_swap::ArcSwapOption;
use rustls::pki_types::UnixTime;
use rustls::server::VerifierBuilderError;
use rustls::{CertificateError, Error, RootCertStore};

use super::Certificate;
use super::files::Material;

type Build<V> = Box<dyn Fn(Arc<RootCertStore>) -> Result<Arc<V>, VerifierBuilderError> + Send + Sync>;

/// A verifier for the authorities that are current.
struct Current<V: ?Sized> {
    /// For each authority, whether it was within its validity period.
    in_date: Vec<bool>,
    /// `None` if no authority is left.
    verifier: Option<Arc<V>>,
}

/// Verifiers of type `V` over the authorities of one `cacertfile`.
pub(super) struct Anchors<V: ?Sized> {
    /// Trusts every authority, whatever its dates.
    pub all: Arc<V>,
    /// Empty if the system's authorities are used.
    authorities: Vec<Certificate>,
    build: Build<V>,
    current: ArcSwapOption<Current<V>>,
}

impl<V: ?Sized> fmt::Debug for Anchors<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Anchors").finish_non_exhaustive()
    }
}

impl<V: ?Sized> Anchors<V> {
    pub fn new(material: &Material, build: Build<V>) -> Result<Self, VerifierBuilderError> {
        let authorities = material.cacertfile.as_ref().map(|file| file.certificates.clone()).unwrap_or_default();
        Ok(Anchors { all: build(material.roots.clone())?, authorities, build, current: ArcSwapOption::empty() })
    }

    /// Runs `verify` with the authorities that are valid at `now`. They are chosen at each handshake, since one may
    /// expire while the node runs.
    pub fn verify<T>(&self, now: UnixTime, verify: impl Fn(&V) -> Result<T, Error>) -> Result<T, Error> {
        let time = UNIX_EPOCH + Duration::from_secs(now.as_secs());
        let in_date: Vec<bool> = self.authorities.iter().map(|authority| authority.is_valid_at(time)).collect();
        if !in_date.contains(&false) {
            return verify(&self.all);
        }
        let current = self.current.load_full().filter(|current| current.in_date == in_date).unwrap_or_else(|| {
            let current = Arc::new(Current { verifier: (self.build)(self.roots(&in_date)).ok(), in_date });
            self.current.store(Some(Arc::clone(&current)));
            current
        });
        if let Some(Ok(verified)) = current.verifier.as_deref().map(&verify) {
            return Ok(verified);
        }
        // The other end may have a fault of its own, which is then the better error.
        verify(&self.all)?;
        tracing::warn!("certificate refused: its authority in cacertfile has expired or is not valid yet");
        Err(CertificateError::Expired.into())
    }

    /// An intermediate in the file is an anchor too, but ends with the last of its issuers there.
    fn roots(&self, in_date: &[bool]) -> Arc<RootCertStore> {
        let mut trusted: Vec<&Certificate> =
            self.authorities.iter().zip(in_date).filter_map(|(authority, valid)| valid.then_some(authority)).collect();
        while let Some(orphan) = trusted.iter().position(|authority| {
            self.authorities.iter().any(|issuer| authority.is_issued_by(issuer))
                && !trusted.iter().any(|issuer| authority.is_issued_by(issuer))
        }) {
            trusted.swap_remove(orphan);
        }
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(trusted.iter().map(|authority| authority.der.clone()));
        Arc::new(roots)
    }
}
