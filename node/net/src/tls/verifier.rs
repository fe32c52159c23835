//! Verification of the other end's certificate.

use std::sync::Arc;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{VerifierBuilderError, WebPkiClientVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};

use super::files::Material;
use super::{Certificate, TlsError, TlsOptions};

/// Verifies clients as `verify`, `fail_if_no_peer_cert`, `depth` and `crlfile` say.
pub(super) fn of_clients(options: &TlsOptions, material: &Material) -> Result<Arc<dyn ClientCertVerifier>, TlsError> {
    if !options.verifies_clients() {
        if options.fail_if_no_peer_cert == Some(true) || options.crlfile.is_some() {
            return Err(TlsError::Conflict("fail_if_no_peer_cert and crlfile need verify = verify_peer"));
        }
        return Ok(WebPkiClientVerifier::no_client_auth());
    }
    let mut builder = WebPkiClientVerifier::builder_with_provider(material.roots.clone(), material.provider.clone())
        .with_crls(material.crls.clone());
    if options.fail_if_no_peer_cert == Some(false) {
        builder = builder.allow_unauthenticated();
    }
    let inner = builder.build().map_err(|error| unusable(options, error))?;
    Ok(match options.depth {
        Some(depth) => Arc::new(DepthLimit { inner, depth: depth.into() }),
        None => inner,
    })
}

/// Verifies a server's chain and name.
pub(super) fn of_servers(options: &TlsOptions, material: &Material) -> Result<Arc<WebPkiServerVerifier>, TlsError> {
    WebPkiServerVerifier::builder_with_provider(material.roots.clone(), material.provider.clone())
        .with_crls(material.crls.clone())
        .build()
        .map_err(|error| unusable(options, error))
}

fn unusable(options: &TlsOptions, error: VerifierBuilderError) -> TlsError {
    match (&error, &options.crlfile) {
        (VerifierBuilderError::InvalidCrl(_), Some(path)) => TlsError::file(path, error),
        _ => TlsError::Missing("cacertfile"),
    }
}

/// Lets a client's chain use at most `depth` intermediates.
#[derive(Debug)]
struct DepthLimit {
    inner: Arc<dyn ClientCertVerifier>,
    depth: usize,
}

impl ClientCertVerifier for DepthLimit {
    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        // Many clients send the root too, which does not count.
        let is_root = |der: &CertificateDer<'_>| Certificate::parse(der).is_ok_and(|ca| ca.is_issued_by(&ca));
        let allowed: Vec<_> = intermediates.iter().filter(|der| !is_root(der)).take(self.depth).cloned().collect();
        self.inner.verify_client_cert(leaf, &allowed, now)
    }

    fn client_auth_mandatory(&self) -> bool {
        self.inner.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.inner.root_hint_subjects()
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.inner.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.inner.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.inner.supported_verify_schemes()
    }
}
