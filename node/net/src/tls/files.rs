//! Reads the certificates, key and revocation lists that the options name.

#![allow(clippy::disallowed_methods, reason = "the configuration names these files")]

use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::RootCertStore;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer};
use rustls::sign::CertifiedKey;

use super::{Certificate, TlsError, TlsOptions, key};

/// Far above any CA bundle; stops a wrong path from filling memory.
const MAX_FILE: u64 = 64 << 20;

/// The certificates that were loaded from one file.
#[derive(Debug, Clone)]
pub struct CertificateFile {
    /// The file.
    pub path: PathBuf,
    /// Its certificates, in order.
    pub certificates: Vec<Certificate>,
}

/// The content of all files, checked against each other.
pub(super) struct Material {
    pub provider: Arc<CryptoProvider>,
    pub certfile: Option<CertificateFile>,
    pub cacertfile: Option<CertificateFile>,
    pub identity: Option<Arc<CertifiedKey>>,
    pub roots: Arc<RootCertStore>,
    pub crls: Vec<CertificateRevocationListDer<'static>>,
}

impl Material {
    pub fn load(options: &TlsOptions) -> Result<Self, TlsError> {
        let provider = options.provider()?;
        let mut roots = RootCertStore::empty();
        let cacertfile = options.cacertfile.as_deref().map(|path| authorities(path, &mut roots)).transpose()?;
        let certfile = options.certfile.as_deref().map(own_certificates).transpose()?;
        let identity = match &certfile {
            Some(own) => Some(identity(options, &provider, own, cacertfile.as_ref())?),
            None if options.keyfile.is_some() => return Err(TlsError::Missing("certfile")),
            None => None,
        };
        let crls = match &options.crlfile {
            Some(path) => pem_objects(path, "revocation list")?,
            None if options.crl_check => {
                return Err(TlsError::Conflict("crl_check needs crlfile: revocation lists are not downloaded"));
            }
            None => Vec::new(),
        };
        Ok(Material { provider, certfile, cacertfile, identity, roots: Arc::new(roots), crls })
    }
}

pub(super) fn read(path: &Path) -> Result<String, TlsError> {
    let mut bytes = Vec::new();
    let read = std::fs::File::open(path).and_then(|file| file.take(MAX_FILE + 1).read_to_end(&mut bytes));
    if read.map_err(|error| TlsError::file(path, error))? as u64 > MAX_FILE {
        return Err(TlsError::file(path, format!("it is larger than {MAX_FILE} bytes")));
    }
    // Keep only non-zero ASCII bytes. PEM is ASCII, so this undoes UTF-16 and byte order marks, also in files that were
    // joined from several.
    bytes.retain(|byte| (1..0x80).contains(byte));
    Ok(String::from_utf8_lossy(&bytes).split(['\r', '\n']).flat_map(|line| [line.trim(), "\n"]).collect())
}

/// Reads all PEM objects of type `T` from a file, and fails if there is none.
fn pem_objects<T: PemObject>(path: &Path, what: &str) -> Result<Vec<T>, TlsError> {
    // Drop header lines. The PEM reader rejects those of an encrypted key, which may be in the same file.
    let pem: String = read(path)?.split_inclusive('\n').filter(|line| !line.contains(':')).collect();
    match T::pem_slice_iter(pem.as_bytes()).collect::<Result<Vec<_>, _>>() {
        Ok(objects) if objects.is_empty() => Err(TlsError::file(path, format!("it holds no {what} in PEM format"))),
        Ok(objects) => Ok(objects),
        Err(_) => Err(TlsError::file(path, "its PEM encoding is malformed or truncated")),
    }
}

fn authorities(path: &Path, roots: &mut RootCertStore) -> Result<CertificateFile, TlsError> {
    let all: Vec<CertificateDer<'_>> = pem_objects(path, "certificate")?;
    // System bundles hold a few old certificates that strict parsers reject. Their expiry is unknown, so they are not
    // trusted.
    let certificates: Vec<_> = all.iter().filter_map(|der| Certificate::parse(der).ok()).collect();
    match roots.add_parsable_certificates(certificates.iter().map(|authority| authority.der.clone())) {
        (0, _) => Err(TlsError::file(path, "it holds no valid certificate")),
        _ => Ok(CertificateFile { path: path.to_owned(), certificates }),
    }
}

fn own_certificates(path: &Path) -> Result<CertificateFile, TlsError> {
    let parsed: Result<_, _> = pem_objects(path, "certificate")?.iter().map(Certificate::parse).collect();
    Ok(CertificateFile { path: path.to_owned(), certificates: parsed.map_err(|error| TlsError::file(path, error))? })
}

fn identity(
    options: &TlsOptions,
    provider: &CryptoProvider,
    own: &CertificateFile,
    authorities: Option<&CertificateFile>,
) -> Result<Arc<CertifiedKey>, TlsError> {
    let path = options.keyfile.as_ref().unwrap_or(&own.path);
    let der = key::parse(&read(path)?, options.password.as_deref()).map_err(|error| TlsError::file(path, error))?;
    let key = provider.key_provider.load_private_key(der).map_err(|_| {
        TlsError::file(path, "the key is not RSA of 2048 to 8192 bits, ECDSA on P-256, P-384 or P-521, or Ed25519")
    })?;
    if !key.public_key().zip(own.certificates.first()).is_some_and(|(spki, leaf)| leaf.has_public_key(&spki)) {
        let reason = format!("the key does not match the first certificate in `{}`", own.path.display());
        return Err(TlsError::file(path, reason));
    }
    if !provider.cipher_suites.iter().any(|suite| suite.usable_for_signature_algorithm(key.algorithm())) {
        return Err(TlsError::file(path, "none of the configured ciphers works with this type of key"));
    }
    let chain = complete_chain(&own.certificates, authorities.map_or(&[], |file| &file.certificates));
    Ok(Arc::new(CertifiedKey::new(chain, key)))
}

/// Appends intermediates from the CA bundle, where files written for RabbitMQ often keep them.
fn complete_chain(own: &[Certificate], authorities: &[Certificate]) -> Vec<CertificateDer<'static>> {
    let mut chain: Vec<&Certificate> = own.iter().collect();
    while let Some(issuer) = authorities.iter().find(|ca| {
        !ca.is_issued_by(ca)
            && chain.iter().any(|member| member.is_issued_by(ca))
            && chain.iter().all(|member| member.der != ca.der)
    }) {
        chain.push(issuer);
    }
    chain.into_iter().map(|certificate| certificate.der.clone()).collect()
}
