//! Values of configuration files in Warren's own form: `v2:` and `base64(salt[16] ++ nonce[12] ++ AES-256-GCM(value))`, the key from
//! the passphrase and the salt by PBKDF2 with SHA-512 in 600,000 rounds. Unlike values in
//! [RabbitMQ's form](crate::secrets) they say how they are read, and a damaged one is noticed.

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

/// Whether a value is in this form.
pub fn is_sealed(value: &str) -> bool {
    value.starts_with(TAG)
}

/// Encrypts a value. `random` gives the salt and the nonce, and must be fresh.
pub fn seal(value: &str, passphrase: &str, random: [u8; SALT + NONCE]) -> String {
    let (salt, nonce) = random.split_at(SALT);
    // It fails for values of many gigabytes only.
    let sealed = cipher(passphrase, salt).encrypt(Nonce::from_slice(nonce), value.as_bytes()).unwrap_or_default();
    format!("{TAG}{}", STANDARD.encode([&random[..], &sealed].concat()))
}

/// The value, or why there is none.
pub fn open(sealed: &str, passphrase: &str) -> Result<String, String> {
    let text = sealed.trim().strip_prefix(TAG).ok_or("missing prefix v2:")?;
    let bytes = STANDARD.decode(text).map_err(|error| format!("invalid base64: {error}"))?;
    let (salt, rest) = bytes.split_at_checked(SALT).ok_or("the ciphertext is truncated")?;
    let (nonce, sealed) = rest.split_at_checked(NONCE).ok_or("the ciphertext is truncated")?;
    let value = cipher(passphrase, salt).decrypt(Nonce::from_slice(nonce), sealed);
    let value = value.ok().and_then(|value| String::from_utf8(value).ok());
    value.ok_or_else(|| "wrong passphrase, or the ciphertext is corrupt".to_owned())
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
        assert!(open(&sealed, "other").is_err());
        let mut bytes = STANDARD.decode(&sealed[TAG.len()..]).unwrap();
        *bytes.last_mut().unwrap() ^= 1;
        assert!(open(&format!("{TAG}{}", STANDARD.encode(&bytes)), "key").is_err());
        for damaged in ["", "v2:", "v2:!", "v2:AAAA", &sealed[TAG.len()..]] {
            assert!(open(damaged, "key").is_err(), "{damaged}");
        }
    }

    #[test]
    fn what_another_program_encrypted_in_this_form_is_read() {
        assert_eq!(open(SEALED_ELSEWHERE, "mypassphrase").unwrap(), "guest");
    }

    /// Made with Python's `cryptography`.
    const SEALED_ELSEWHERE: &str = "v2:AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGycPUs9SO+xa3cdCsjSj6hpf1JQw7w==";
}
