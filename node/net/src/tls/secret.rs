//! Mutual TLS 1.3 without certificates, between holders of the cluster secret.
//!
//! Both ends derive the same Ed25519 key from the secret, present it as a raw public key (RFC 7250), and accept no other
//! key. The key only signs the handshake, so a secret that leaks later opens no recorded traffic.
//!
//! Whoever sees the public key can test guesses of the secret. So the client names the key by its hash in the server
//! name, and a server shows its key to no other client. That name also selects the key while the secret is being
//! changed. An eavesdropper does see the name, which is why the derivation is as slow as a password's hash.

use std::num::NonZeroU32;
use std::sync::{Arc, Mutex, PoisonError};

use aws_lc_rs::signature::Ed25519KeyPair;
use aws_lc_rs::{constant_time, digest, pbkdf2};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{AlwaysResolvesClientRawPublicKeys, Resumption};
use rustls::crypto::aws_lc_rs::{cipher_suite, default_provider};
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{AlwaysResolvesServerRawPublicKeys, NoServerSessionStorage, ResolvesServerCertUsingSni};
use rustls::sign::CertifiedKey;
use rustls::version::TLS13;
use rustls::{
    AlertDescription, CertificateError, ClientConfig, ClientConnection, DigitallySignedStruct, DistinguishedName,
    Error, PeerIncompatible, ServerConfig, SignatureScheme,
};

use super::HandshakeError;
use super::certificate::server_name;
use crate::Socket;

/// Rounds of PBKDF2-HMAC-SHA512. Like the salt, they are part of the peer protocol: other values give another key.
const ROUNDS: NonZeroU32 = NonZeroU32::new(220_000).unwrap();
/// Fixed, because a command knows nothing of a cluster but its secret.
const SALT: &[u8] = b"warren peer tls 1";
/// Ends the server name of every derived key. No certificate is issued for a name below `invalid` (RFC 6761).
pub(super) const NAME_SUFFIX: &str = ".secret.warren.invalid";
/// Keys that a process remembers. A node has two at most.
const MAX_DERIVED: usize = 4;

/// The keys that this process has derived, each with its secret, oldest first.
static DERIVED: Mutex<Vec<(Vec<u8>, SecretTls)>> = Mutex::new(Vec::new());

/// Both ends of TLS with the key of one secret.
#[derive(Clone)]
pub struct SecretTls {
    /// The server name by which a client asks for this key.
    name: String,
    client: Arc<ClientConfig>,
    pub(super) server: Arc<ServerConfig>,
}

impl SecretTls {
    /// The first call for a secret computes for a few tenths of a second. Later calls return the same key at once.
    pub fn of(secret: &[u8]) -> Result<Self, Error> {
        let mut derived = DERIVED.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, tls)) = derived.iter().find(|(known, _)| known == secret) {
            return Ok(tls.clone());
        }

        let tls = SecretTls::derive(secret)?;
        if derived.len() == MAX_DERIVED {
            derived.remove(0);
        }
        derived.push((secret.to_vec(), tls.clone()));
        Ok(tls)
    }

    fn derive(secret: &[u8]) -> Result<Self, Error> {
        let provider = provider();
        let mut seed = [0; 32];
        pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA512, ROUNDS, SALT, secret, &mut seed);
        let unusable = || Error::General("failed to derive a key from the cluster secret".into());
        let pair = Ed25519KeyPair::from_seed_unchecked(&seed).map_err(|_| unusable())?;
        let encoded = pair.to_pkcs8v1().map_err(|_| unusable())?;
        let private =
            provider.key_provider.load_private_key(PrivatePkcs8KeyDer::from(encoded.as_ref().to_vec()).into())?;
        let public = private.public_key().ok_or_else(unusable)?.to_vec();

        let hash = digest::digest(&digest::SHA256, &public);
        let name = data_encoding::HEXLOWER.encode(&hash.as_ref()[..16]) + NAME_SUFFIX;
        let key = Arc::new(CertifiedKey::new(vec![public.clone().into()], private));
        let verifier =
            Arc::new(PinnedKey { key: public.into(), algorithms: provider.signature_verification_algorithms });

        let mut client = ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&[&TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(verifier.clone())
            .with_client_cert_resolver(Arc::new(AlwaysResolvesClientRawPublicKeys::new(Arc::clone(&key))));
        client.resumption = Resumption::disabled();

        let mut server = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13])?
            .with_client_cert_verifier(verifier)
            .with_cert_resolver(Arc::new(AlwaysResolvesServerRawPublicKeys::new(key)));
        server.session_storage = Arc::new(NoServerSessionStorage {});
        server.send_tls13_tickets = 0;

        Ok(SecretTls { name, client: Arc::new(client), server: Arc::new(server) })
    }

    /// Runs the handshake as the client. The caller bounds its time.
    #[warren_env::boxed]
    pub async fn connect(&self, socket: Socket) -> Result<Socket, HandshakeError> {
        let connection = ClientConnection::new(Arc::clone(&self.client), server_name(&self.name)?)?;
        socket.start_tls(connection.into()).await.map_err(|error| match error {
            HandshakeError::Rejected(Error::AlertReceived(AlertDescription::AccessDenied)) => {
                HandshakeError::WrongSecret
            }
            error => error,
        })
    }

    /// Takes the same time for every wrong name, so that a stranger cannot learn the name piece by piece.
    pub(super) fn has_name(&self, name: &str) -> bool {
        constant_time::verify_slices_are_equal(self.name.as_bytes(), name.as_bytes()).is_ok()
    }
}

/// A server without any key. It answers each client with the alert `access_denied`.
pub(super) fn denying_server() -> Result<Arc<ServerConfig>, Error> {
    let builder = ServerConfig::builder_with_provider(provider()).with_protocol_versions(&[&TLS13])?;
    Ok(Arc::new(builder.with_no_client_auth().with_cert_resolver(Arc::new(ResolvesServerCertUsingSni::new()))))
}

/// Prefers AES-128, the cheapest of the ciphers on processors with instructions for AES.
fn provider() -> Arc<CryptoProvider> {
    let cipher_suites = vec![
        cipher_suite::TLS13_AES_128_GCM_SHA256,
        cipher_suite::TLS13_AES_256_GCM_SHA384,
        cipher_suite::TLS13_CHACHA20_POLY1305_SHA256,
    ];
    Arc::new(CryptoProvider { cipher_suites, ..default_provider() })
}

/// Accepts the holder of one key, as a server and as a client.
#[derive(Debug)]
struct PinnedKey {
    key: SubjectPublicKeyInfoDer<'static>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl PinnedKey {
    fn verify_key(&self, presented: &[u8]) -> Result<(), Error> {
        if presented == self.key.as_ref() { Ok(()) } else { Err(CertificateError::UnknownIssuer.into()) }
    }

    fn verify_signature(
        &self,
        message: &[u8],
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature_with_raw_key(message, &self.key, signed, &self.algorithms)
    }
}

impl ServerCertVerifier for PinnedKey {
    fn verify_server_cert(
        &self,
        presented: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.verify_key(presented).map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(PeerIncompatible::Tls12NotOfferedOrEnabled.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        _: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verify_signature(message, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }

    fn requires_raw_public_keys(&self) -> bool {
        true
    }
}

impl ClientCertVerifier for PinnedKey {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        presented: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.verify_key(presented).map(|()| ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(PeerIncompatible::Tls12NotOfferedOrEnabled.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        _: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.verify_signature(message, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }

    fn requires_raw_public_keys(&self) -> bool {
        true
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::{TcpListener, TcpStream};

    use super::*;
    use crate::PeerHello;

    type Outcome = Result<Socket, HandshakeError>;

    /// The outcomes at the client and at the server.
    async fn handshake(client: &SecretTls, server: &[SecretTls]) -> (Outcome, Outcome) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let outgoing = Socket::new(TcpStream::connect(listener.local_addr().unwrap()).await.unwrap()).unwrap();
        let incoming = Socket::new(listener.accept().await.unwrap().0).unwrap();
        let accepting = async { PeerHello::read(&incoming).await?.accept_secret(incoming, server).await };
        tokio::join!(client.connect(outgoing), accepting)
    }

    #[test]
    fn a_secret_gives_the_same_key_in_every_release() {
        assert_eq!(SecretTls::of(b"one").unwrap().name, "467858bf93c854ff8b6a7959f2032df8.secret.warren.invalid");
    }

    #[tokio::test]
    async fn both_ends_need_the_key() {
        let [one, other] = [&b"one"[..], b"other"].map(|secret| SecretTls::of(secret).unwrap());

        let (client, server) = handshake(&one, &[other.clone(), one.clone()]).await;
        assert_eq!(client.unwrap().tls_info().unwrap().protocol, "tlsv1.3");
        assert!(server.unwrap().peer_certificate().is_none(), "a derived key does not pass for a certificate");

        let outcomes = handshake(&one, std::slice::from_ref(&other)).await;
        assert!(matches!(outcomes, (Err(HandshakeError::WrongSecret), Err(HandshakeError::WrongSecret))));

        // The name of a key crosses the network in plain text, so it must open nothing.
        let renamed = SecretTls { name: one.name.clone(), ..other };
        let (client, _) = handshake(&one, std::slice::from_ref(&renamed)).await;
        assert!(matches!(client, Err(HandshakeError::Rejected(Error::InvalidCertificate(_)))));

        let mut config = ClientConfig::clone(&one.client);
        config.client_auth_cert_resolver = Arc::clone(&renamed.client.client_auth_cert_resolver);
        let (_, server) = handshake(&SecretTls { client: Arc::new(config), ..renamed }, &[one]).await;
        assert!(matches!(server, Err(HandshakeError::Rejected(Error::InvalidCertificate(_)))));
    }
}
