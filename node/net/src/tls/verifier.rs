//! Verification of the other end's certificate.

use std::sync::Arc;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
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
pub(super) fn of_servers(options: &TlsOptions, material: &Material) -> Result<Arc<dyn ServerCertVerifier>, TlsError> {
    let inner: Arc<dyn ServerCertVerifier> =
        WebPkiServerVerifier::builder_with_provider(material.roots.clone(), material.provider.clone())
            .with_crls(material.crls.clone())
            .build()
            .map_err(|error| unusable(options, error))?;
    let Some(depth) = options.depth else { return Ok(inner) };
    Ok(Arc::new(DepthLimit { inner, depth: depth.into() }))
}

fn unusable(options: &TlsOptions, error: VerifierBuilderError) -> TlsError {
    match (&error, &options.crlfile) {
        (VerifierBuilderError::InvalidCrl(_), Some(path)) => TlsError::file(path, error),
        _ => TlsError::Missing("cacertfile"),
    }
}

/// Lets a chain use at most `depth` intermediates.
#[derive(Debug)]
struct DepthLimit<V: ?Sized> {
    inner: Arc<V>,
    depth: usize,
}

impl<V: ?Sized> DepthLimit<V> {
    fn allowed<'a>(&self, intermediates: &[CertificateDer<'a>]) -> Vec<CertificateDer<'a>> {
        // Many peers send the root too, which does not count.
        let is_root = |der: &CertificateDer<'_>| Certificate::parse(der).is_ok_and(|ca| ca.is_issued_by(&ca));
        intermediates.iter().filter(|der| !is_root(der)).take(self.depth).cloned().collect()
    }
}

/// The methods that both verifier traits have.
macro_rules! delegate_signatures {
    () => {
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
    };
}

impl ServerCertVerifier for DepthLimit<dyn ServerCertVerifier> {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.inner.verify_server_cert(leaf, &self.allowed(intermediates), name, ocsp_response, now)
    }

    delegate_signatures!();
}

impl ClientCertVerifier for DepthLimit<dyn ClientCertVerifier> {
    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.inner.verify_client_cert(leaf, &self.allowed(intermediates), now)
    }

    fn client_auth_mandatory(&self) -> bool {
        self.inner.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.inner.root_hint_subjects()
    }

    delegate_signatures!();
}
