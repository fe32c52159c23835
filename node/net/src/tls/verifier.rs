//! Verification of the other end's certificate.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme, crypto};
use webpki::KeyUsage;

use super::chain::ChainVerifier;
use super::files::Material;
use super::normalize::{Role, algorithms, normalized};
use super::refusal::explained;
use super::{Certificate, TlsError, TlsOptions};

/// Verifies clients as `verify`, `fail_if_no_peer_cert`, `depth` and `crlfile` say.
pub(super) fn of_clients(options: &TlsOptions, material: &Material) -> Result<Arc<dyn ClientCertVerifier>, TlsError> {
    if !options.verifies_clients() {
        if options.fail_if_no_peer_cert == Some(true) || options.crlfile.is_some() {
            return Err(TlsError::Conflict("fail_if_no_peer_cert and crlfile need verify = verify_peer"));
        }
        return Ok(WebPkiClientVerifier::no_client_auth());
    }
    Ok(Arc::new(ClientVerifier {
        chain: ChainVerifier::new(options, material, KeyUsage::client_auth())?,
        role: if options.clients_are_hosts { Role::Host } else { Role::Other },
        is_mandatory: options.fail_if_no_peer_cert != Some(false),
        authorities: material.roots.subjects(),
    }))
}

/// Verifies a server's chain and name.
pub(super) fn of_servers(options: &TlsOptions, material: &Material) -> Result<Arc<dyn ServerCertVerifier>, TlsError> {
    Ok(Arc::new(ServerVerifier(ChainVerifier::new(options, material, KeyUsage::server_auth())?)))
}

#[derive(Debug)]
struct ServerVerifier(ChainVerifier);

#[derive(Debug)]
struct ClientVerifier {
    chain: ChainVerifier,
    /// A common name that is later trusted as a host name must pass the name constraints as one.
    role: Role,
    is_mandatory: bool,
    /// Clients choose their certificate by these.
    authorities: Vec<DistinguishedName>,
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
            crypto::verify_tls12_signature(message, &certificate, signature, &algorithms()).map_err(explained)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            let certificate = normalized(certificate, Role::Other)?;
            crypto::verify_tls13_signature(message, &certificate, signature, &algorithms()).map_err(explained)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            algorithms().supported_schemes()
        }
    };
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let leaf = normalized(leaf, Role::Host)?;
        self.0.verify(&leaf, intermediates, now)?;
        rustls::client::verify_server_name(&ParsedCertificate::try_from(&leaf)?, name)?;
        Ok(ServerCertVerified::assertion())
    }

    delegate_signatures!();
}

impl ClientCertVerifier for ClientVerifier {
    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.chain.verify(&normalized(leaf, self.role)?, intermediates, now)?;
        // Refuse a certificate that Warren cannot parse. Logins and client identifiers come from its fields, so the
        // client would seem to have no certificate, and escape the rules that bind it to one.
        Certificate::parse(leaf).map_err(|_| CertificateError::BadEncoding)?;
        Ok(ClientCertVerified::assertion())
    }

    fn client_auth_mandatory(&self) -> bool {
        self.is_mandatory
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.authorities
    }

    delegate_signatures!();
}
