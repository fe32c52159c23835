//! Values of configuration files in Warren's own form: `v2:` and `base64(salt[16] ++ nonce[12] ++ AES-256-GCM(value))`,
//! the key from the passphrase and the salt by PBKDF2 with SHA-512 in 600,000 rounds. Unlike values in [RabbitMQ's
//! form](crate::secrets) these need no cipher settings to be decrypted, and corruption is detected.

use aes_gcm::aead::Aead;
use aes_gcm::{Aes256Gcm, KeyInit, Nonce};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use pbkdf2::pbkdf2_hmac;
use sha2::Sha512;

/// What such a value begins with. No base64 does.
const TAG: &str = "v2:";
const SALT: usize = 16;
const NONCE: usize = 12;
const ROUNDS: u32 = 600_000;

/// Why a value cannot be decrypted, in either form.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum DecryptError {
    #[error("missing prefix {TAG}")]
    MissingPrefix,
    #[error("invalid base64: {0}")]
    InvalidBase64(base64::DecodeError),
    #[error("the ciphertext is truncated")]
    Truncated,
    /// A value in Warren's form does not match its authentication tag, or is not UTF-8.
    #[error("wrong passphrase, or the ciphertext is corrupt")]
    AuthenticationFailed,
    /// A value in RabbitMQ's form, which has no such tag, did not decrypt to an Erlang term.
    #[error("wrong passphrase, cipher, hash or number of iterations")]
    NotATerm,
}

/// Whether a value is in this form.
pub fn is_sealed(value: &str) -> bool {
    value.starts_with(TAG)
}

/// Encrypts a value. `random` gives the salt and the nonce, and must be fresh.
pub fn seal(value: &str, passphrase: &str, random: [u8; SALT + NONCE]) -> String {
    let salt = &random[..SALT];
    let nonce = Nonce::from_fn(|at| random[SALT + at]);
    // Encryption fails only for values of many gigabytes.
    let sealed = cipher(passphrase, salt).encrypt(&nonce, value.as_bytes()).unwrap_or_default();
    format!("{TAG}{}", STANDARD.encode([&random[..], &sealed].concat()))
}

/// The value, or why there is none.
pub fn open(sealed: &str, passphrase: &str) -> Result<String, DecryptError> {
    let text = sealed.trim().strip_prefix(TAG).ok_or(DecryptError::MissingPrefix)?;
    let bytes = STANDARD.decode(text).map_err(DecryptError::InvalidBase64)?;
    let (salt, rest) = bytes.split_at_checked(SALT).ok_or(DecryptError::Truncated)?;
    let (nonce, sealed) = rest.split_first_chunk::<NONCE>().ok_or(DecryptError::Truncated)?;
    let value = cipher(passphrase, salt).decrypt(&(*nonce).into(), sealed);
    let value = value.ok().and_then(|value| String::from_utf8(value).ok());
    value.ok_or(DecryptError::AuthenticationFailed)
}

fn cipher(passphrase: &str, salt: &[u8]) -> Aes256Gcm {
    let mut key = [0; 32];
    pbkdf2_hmac::<Sha512>(passphrase.as_bytes(), salt, ROUNDS, &mut key);
    Aes256Gcm::new(&key.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_comes_back_with_its_passphrase_and_whole_only() {
        let sealed = seal("päss", "key", [7; SALT + NONCE]);
        assert!(is_sealed(&sealed));
        assert_eq!(open(&sealed, "key").unwrap(), "päss");
        assert_eq!(open(&sealed, "other"), Err(DecryptError::AuthenticationFailed));
        assert_eq!(open("AAAA", "key").unwrap_err().to_string(), "missing prefix v2:");
        let mut bytes = STANDARD.decode(&sealed[TAG.len()..]).unwrap();
        *bytes.last_mut().unwrap() ^= 1;
        assert!(open(&format!("{TAG}{}", STANDARD.encode(&bytes)), "key").is_err());
        for corrupted in ["", "v2:", "v2:!", "v2:AAAA", &sealed[TAG.len()..]] {
            assert!(open(corrupted, "key").is_err(), "{corrupted}");
        }
    }

    #[test]
    fn what_another_program_encrypted_in_this_form_is_read() {
        assert_eq!(open(SEALED_ELSEWHERE, "mypassphrase").unwrap(), "guest");
    }

    /// Made with Python's `cryptography`.
    const SEALED_ELSEWHERE: &str = "v2:AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGycPUs9SO+xa3cdCsjSj6hpf1JQw7w==";
}
