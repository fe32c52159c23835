//! Verification of the other end's certificate.

use std::sync::Arc;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{VerifierBuilderError, WebPkiClientVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore, SignatureScheme};

use super::anchors::Anchors;
use super::files::Material;
use super::normalize::{Role, normalized};
use super::refusal::{explained, issuer_may_not_sign};
use super::{Certificate, TlsError, TlsOptions};

/// Verifies clients as `verify`, `fail_if_no_peer_cert`, `depth` and `crlfile` say.
pub(super) fn of_clients(options: &TlsOptions, material: &Material) -> Result<Arc<dyn ClientCertVerifier>, TlsError> {
    if !options.verifies_clients() {
        if options.fail_if_no_peer_cert == Some(true) || options.crlfile.is_some() {
            return Err(TlsError::Conflict("fail_if_no_peer_cert and crlfile need verify = verify_peer"));
        }
        return Ok(WebPkiClientVerifier::no_client_auth());
    }
    let (provider, crls) = (material.provider.clone(), material.crls.clone());
    let optional = options.fail_if_no_peer_cert == Some(false);
    let build = move |roots: Arc<RootCertStore>| {
        let builder = WebPkiClientVerifier::builder_with_provider(roots, provider.clone()).with_crls(crls.clone());
        if optional { builder.allow_unauthenticated().build() } else { builder.build() }
    };
    let anchors = Anchors::<dyn ClientCertVerifier>::new(material, Box::new(build));
    let role = if options.clients_are_hosts { Role::Host } else { Role::Other };
    Ok(Arc::new(Verifier { anchors: anchors.map_err(|error| unusable(options, error))?, depth: options.depth, role }))
}

/// Verifies a server's chain and name.
pub(super) fn of_servers(options: &TlsOptions, material: &Material) -> Result<Arc<dyn ServerCertVerifier>, TlsError> {
    let (provider, crls) = (material.provider.clone(), material.crls.clone());
    let build = move |roots: Arc<RootCertStore>| {
        WebPkiServerVerifier::builder_with_provider(roots, provider.clone()).with_crls(crls.clone()).build()
    };
    let anchors = Anchors::<WebPkiServerVerifier>::new(material, Box::new(build));
    Ok(Arc::new(Verifier {
        anchors: anchors.map_err(|error| unusable(options, error))?,
        depth: options.depth,
        role: Role::Host,
    }))
}

fn unusable(options: &TlsOptions, error: VerifierBuilderError) -> TlsError {
    match (&error, &options.crlfile) {
        (VerifierBuilderError::InvalidCrl(_), Some(path)) => TlsError::file(path, error),
        _ => TlsError::Missing("cacertfile"),
    }
}

/// The verifier of rustls, limited to current authorities and to chains of at most `depth` intermediates.
#[derive(Debug)]
struct Verifier<V: ?Sized> {
    anchors: Anchors<V>,
    depth: Option<u8>,
    /// Of the other end. A common name that is later trusted as a host name must pass the name constraints as one.
    role: Role,
}

impl<V: ?Sized> Verifier<V> {
    /// Runs `verify` on the normalized leaf and the intermediates that may be part of its path.
    fn verify_chain<T>(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
        verify: impl Fn(&V, &CertificateDer<'_>, &[CertificateDer<'_>]) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let (leaf, sent) = (normalized(leaf, self.role)?, self.allowed(intermediates)?);
        // rustls ignores `keyUsage`. One that cannot be parsed here may hide it. They are left out and not refused,
        // because a chain may carry certificates that its path does not need.
        let may_sign = |der: &&CertificateDer<'_>| Certificate::parse(der).is_ok_and(|ca| ca.may_sign_certificates());
        let signers: Vec<_> = sent.iter().filter(may_sign).cloned().collect();
        self.anchors.verify(now, |verifier| verify(verifier, &leaf, &signers)).map_err(|error| {
            let needs_another = signers.len() < sent.len() && verify(&self.anchors.all, &leaf, &sent).is_ok();
            let is_unknown = matches!(error, Error::InvalidCertificate(CertificateError::UnknownIssuer));
            if needs_another && is_unknown { issuer_may_not_sign() } else { explained(error) }
        })
    }

    fn allowed<'a>(&self, intermediates: &'a [CertificateDer<'_>]) -> Result<Vec<CertificateDer<'a>>, Error> {
        // Many peers send the root too, which does not count.
        let is_root = |der: &CertificateDer<'_>| Certificate::parse(der).is_ok_and(|ca| ca.is_issued_by(&ca));
        let counted = intermediates.iter().filter(|der| self.depth.is_none() || !is_root(der));
        counted.take(self.depth.map_or(usize::MAX, usize::from)).map(|der| normalized(der, Role::Other)).collect()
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
            let certificate = normalized(certificate, Role::Other)?;
            self.anchors.all.verify_tls12_signature(message, &certificate, signature).map_err(explained)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            let certificate = normalized(certificate, Role::Other)?;
            self.anchors.all.verify_tls13_signature(message, &certificate, signature).map_err(explained)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.anchors.all.supported_verify_schemes()
        }
    };
}

impl ServerCertVerifier for Verifier<WebPkiServerVerifier> {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.verify_chain(leaf, intermediates, now, |verifier, leaf, intermediates| {
            verifier.verify_server_cert(leaf, intermediates, name, ocsp_response, now)
        })
    }

    delegate_signatures!();
}

impl ClientCertVerifier for Verifier<dyn ClientCertVerifier> {
    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let verified = self.verify_chain(leaf, intermediates, now, |verifier, leaf, intermediates| {
            verifier.verify_client_cert(leaf, intermediates, now)
        })?;
        // Logins and client identifiers come from the parsed certificate. One without it would count as absent, and
        // escape the rules that bind a client to its certificate.
        Certificate::parse(leaf).map_err(|_| CertificateError::BadEncoding)?;
        Ok(verified)
    }

    fn client_auth_mandatory(&self) -> bool {
        self.anchors.all.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.anchors.all.root_hint_subjects()
    }

    delegate_signatures!();
}
