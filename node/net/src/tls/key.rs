//! Private keys in PEM: PKCS #1, SEC 1 and PKCS #8, plain or encrypted.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use cbc::cipher::block_padding::Pkcs7;
use cbc::cipher::{BlockModeDecrypt, KeyIvInit};
use data_encoding::HEXUPPER_PERMISSIVE;
use md5::{Digest, Md5};
use pkcs8::EncryptedPrivateKeyInfoRef;
use rustls::pki_types::PrivateKeyDer;

#[derive(Debug, thiserror::Error)]
pub(crate) enum KeyError {
    #[error("it holds no private key in PEM format")]
    Malformed,
    #[error("the key is encrypted, and password is not set")]
    NoPassword,
    #[error("the password does not decrypt the key")]
    WrongPassword,
    #[error("the key's encryption is not supported; convert it with `openssl pkcs8 -topk8 -v2 aes256`")]
    UnsupportedEncryption,
}

/// The first private key of a PEM file.
pub(crate) fn parse(pem: &str, password: Option<&str>) -> Result<PrivateKeyDer<'static>, KeyError> {
    // Parse the PEM here. The PEM readers of rustls and pkcs8 reject the headers of OpenSSL's traditional encryption.
    let mut lines = pem.lines().map(str::trim);
    let begin = lines.find(|line| line.starts_with("-----BEGIN") && line.ends_with("PRIVATE KEY-----"));
    let begin = begin.ok_or(KeyError::Malformed)?;
    let (headers, body): (Vec<_>, Vec<_>) =
        lines.take_while(|line| !line.starts_with("-----END")).partition(|line| line.contains(':'));
    let der = STANDARD.decode(body.concat()).map_err(|_| KeyError::Malformed)?;
    let password = password.ok_or(KeyError::NoPassword);
    let decrypted = if begin.contains("ENCRYPTED") {
        let info = EncryptedPrivateKeyInfoRef::try_from(&der[..]).map_err(|_| KeyError::UnsupportedEncryption)?;
        info.encryption_algorithm.pbes2().ok_or(KeyError::UnsupportedEncryption)?;
        info.decrypt(password?).map_err(|_| KeyError::WrongPassword)?.as_bytes().to_vec()
    } else if let Some(dek_info) = headers.iter().find_map(|line| line.strip_prefix("DEK-Info:")) {
        decrypt_traditional(dek_info.trim(), password?, &der)?
    } else {
        return PrivateKeyDer::try_from(der).map_err(|_| KeyError::Malformed);
    };
    PrivateKeyDer::try_from(decrypted).map_err(|_| KeyError::WrongPassword)
}

/// `dek_info` is `CIPHER,IV`. The key is OpenSSL's `EVP_BytesToKey` with MD5, salted with the first 8 bytes of the IV.
fn decrypt_traditional(dek_info: &str, password: &str, data: &[u8]) -> Result<Vec<u8>, KeyError> {
    let (cipher, hex) = dek_info.split_once(',').ok_or(KeyError::Malformed)?;
    let iv = HEXUPPER_PERMISSIVE.decode(hex.as_bytes()).map_err(|_| KeyError::Malformed)?;
    let salted = [password.as_bytes(), iv.get(..8).ok_or(KeyError::Malformed)?].concat();
    let first = Md5::digest(&salted);
    let key = [first, Md5::new_with_prefix(first).chain_update(&salted).finalize()].concat();
    match cipher {
        "AES-128-CBC" => decrypt::<cbc::Decryptor<aes::Aes128>>(&key, &iv, data),
        "AES-192-CBC" => decrypt::<cbc::Decryptor<aes::Aes192>>(&key, &iv, data),
        "AES-256-CBC" => decrypt::<cbc::Decryptor<aes::Aes256>>(&key, &iv, data),
        "DES-EDE3-CBC" => decrypt::<cbc::Decryptor<des::TdesEde3>>(&key, &iv, data),
        _ => Err(KeyError::UnsupportedEncryption),
    }
}

fn decrypt<D: KeyIvInit + BlockModeDecrypt>(key: &[u8], iv: &[u8], data: &[u8]) -> Result<Vec<u8>, KeyError> {
    let decryptor = D::new_from_slices(&key[..D::key_size()], iv).map_err(|_| KeyError::Malformed)?;
    decryptor.decrypt_padded_vec::<Pkcs7>(data).map_err(|_| KeyError::WrongPassword)
}
