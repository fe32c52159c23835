//! The client side of TLS.

use std::sync::Arc;

use rustls::client::Resumption;
use rustls::sign::SingleCertAndKey;
use rustls::{ClientConfig, ClientConnection};

use super::certificate::server_name;
use super::files::Material;
use super::{HandshakeError, TlsError, TlsOptions, verifier};
use crate::Socket;

/// Makes TLS connections. The server's chain and name are always verified.
#[derive(Debug, Clone)]
pub struct TlsConnector(Arc<ClientConfig>);

impl TlsConnector {
    /// Loads the files once. Without `cacertfile` it trusts the system's authorities.
    pub fn new(options: &TlsOptions) -> Result<Self, TlsError> {
        if options.verify_peer == Some(false) {
            return Err(TlsError::Conflict("servers are always verified: set cacertfile instead of verify_none"));
        }
        let mut material = Material::load(options)?;
        if options.cacertfile.is_none() {
            Arc::make_mut(&mut material.roots)
                .add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        }
        Self::from_material(options, &material)
    }

    pub(super) fn from_material(options: &TlsOptions, material: &Material) -> Result<Self, TlsError> {
        let builder = ClientConfig::builder_with_provider(material.provider.clone())
            .with_safe_default_protocol_versions()?
            // The verifier uses webpki, as that of rustls does, and adds the checks in `chain`.
            .dangerous()
            .with_custom_certificate_verifier(verifier::of_servers(options, material)?);
        let mut config = match material.identity.clone() {
            Some(identity) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity))),
            None => builder.with_no_client_auth(),
        };
        config.resumption = Resumption::disabled();
        Ok(TlsConnector(Arc::new(config)))
    }

    /// Runs the handshake with a server whose certificate must name `host`. The caller bounds its time.
    ///
    /// In TLS 1.3 a server's rejection of the client's certificate shows only at the first read.
    #[warren_env::boxed]
    pub async fn connect(&self, socket: Socket, host: &str) -> Result<Socket, HandshakeError> {
        socket.start_tls(self.session(host)?.into()).await
    }

    /// The configuration, for a library that runs the handshake itself.
    pub fn config(&self) -> Arc<ClientConfig> {
        Arc::clone(&self.0)
    }

    /// A session with `host` for a caller that does its own I/O.
    pub fn session(&self, host: &str) -> Result<ClientConnection, HandshakeError> {
        Ok(ClientConnection::new(self.0.clone(), server_name(host)?)?)
    }
}
