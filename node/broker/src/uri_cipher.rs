//! Encryption at rest of the URIs in parameters.
//!
//! The value of a URI key is stored as a prefix and `base64(nonce[12] ++ AES-256-GCM(its JSON))`. The key is derived
//! from the cluster secret, so every node that can join has it. A value that no key decrypts is passed on unchanged.

use std::sync::atomic::{AtomicBool, Ordering};

use aes_gcm::aead::Aead;
use aes_gcm::{Aes256Gcm, KeyInit};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::Value;
use sha2::{Digest, Sha256};

const PREFIX: &str = "encrypted-uri:v1:";
const NONCE_BYTES: usize = 12;
const URI_KEYS: [&str; 3] = ["uri", "src-uri", "dest-uri"];

/// What is wrong with a URI that is still encrypted after [`UriCipher::decrypt`].
pub const UNDECRYPTABLE: &str = "cannot be decrypted with this cluster secret: restart with the old one in \
                                 WARREN_PREVIOUS_ERLANG_COOKIE, or set the parameter again";

/// The system has no random numbers.
#[derive(Debug, Clone, Copy, thiserror::Error)]
#[error("failed to encrypt a URI")]
pub struct EncryptError;

/// Whether a text is an encrypted URI.
pub fn is_encrypted(text: &str) -> bool {
    text.starts_with(PREFIX)
}

/// Encrypts with the cluster secret, and decrypts with it or the previous one.
pub struct UriCipher {
    current: Aes256Gcm,
    previous: Option<Aes256Gcm>,
    uses_previous: AtomicBool,
}

impl UriCipher {
    pub(crate) fn new(secret: &[u8], previous: Option<&[u8]>) -> Self {
        let derive = |secret: &[u8]| {
            Aes256Gcm::new(&Sha256::new_with_prefix("warren parameter uri\0").chain_update(secret).finalize())
        };
        UriCipher { current: derive(secret), previous: previous.map(derive), uses_previous: AtomicBool::new(false) }
    }

    /// Whether it still encrypts with the previous secret, since some peers may have no other.
    pub fn uses_previous(&self) -> bool {
        self.uses_previous.load(Ordering::Relaxed)
    }

    pub(crate) fn set_uses_previous(&self, uses_previous: bool) {
        self.uses_previous.store(uses_previous, Ordering::Relaxed);
    }

    /// A parameter's value as it was set.
    pub fn decrypt(&self, mut value: Value) -> Value {
        for uri in uris(&mut value) {
            if let Some(plain) = open(&self.current, uri).or_else(|| open(self.previous.as_ref()?, uri)) {
                *uri = plain;
            }
        }
        value
    }

    /// Whether a stored value has a URI that neither secret decrypts.
    pub fn is_undecryptable(&self, value: &Value) -> bool {
        uris(&mut self.decrypt(value.clone())).any(|uri| uri.as_str().is_some_and(is_encrypted))
    }

    /// [`Self::decrypt`] for an export, which logs what stays encrypted.
    pub(crate) fn decrypt_for_export(&self, name: &str, value: Value) -> Value {
        let mut value = self.decrypt(value);
        if uris(&mut value).any(|uri| uri.as_str().is_some_and(is_encrypted)) {
            tracing::warn!(parameter = name, error = UNDECRYPTABLE, "exporting an encrypted URI");
        }
        value
    }

    /// A parameter's value as it is stored.
    pub(crate) fn encrypt(&self, mut value: Value) -> Result<Value, EncryptError> {
        for uri in uris(&mut value) {
            let Some(plain) = self.outdated(uri) else { continue };
            let mut nonce = [0; NONCE_BYTES];
            warren_env::random::fill(&mut nonce).map_err(|_| EncryptError)?;
            let key = self.previous.as_ref().filter(|_| self.uses_previous()).unwrap_or(&self.current);
            let sealed = key.encrypt(&nonce.into(), plain.to_string().as_bytes()).map_err(|_| EncryptError)?;
            *uri = format!("{PREFIX}{}", BASE64_STANDARD.encode([&nonce[..], &sealed].concat())).into();
        }
        Ok(value)
    }

    /// Whether a stored value has a URI in plain text, or under a secret that is no longer used.
    pub fn is_outdated(&self, value: &Value) -> bool {
        uris(&mut value.clone()).any(|uri| self.outdated(uri).is_some())
    }

    /// The plain text of a URI that is unencrypted or under a secret that is no longer used. `None` for any other URI.
    fn outdated(&self, uri: &Value) -> Option<Value> {
        if !uri.as_str().is_some_and(is_encrypted) {
            return Some(uri.clone());
        }
        open(self.previous.as_ref()?, uri).filter(|_| !self.uses_previous() && open(&self.current, uri).is_none())
    }
}

/// The URIs of a definition, or of each element of an upstream set.
fn uris(value: &mut Value) -> impl Iterator<Item = &mut Value> {
    let definitions = match value {
        Value::Array(elements) => elements.as_mut_slice(),
        one => std::slice::from_mut(one),
    };
    let fields = definitions.iter_mut().filter_map(Value::as_object_mut).flatten();
    fields.filter(|(key, _)| URI_KEYS.contains(&key.as_str())).map(|(_, uri)| uri)
}

fn open(key: &Aes256Gcm, uri: &Value) -> Option<Value> {
    let bytes = BASE64_STANDARD.decode(uri.as_str()?.strip_prefix(PREFIX)?).ok()?;
    let (nonce, sealed) = bytes.split_first_chunk::<NONCE_BYTES>()?;
    serde_json::from_slice(&key.decrypt(&(*nonce).into(), sealed).ok()?).ok()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn cipher(secret: &str, previous: Option<&str>) -> UriCipher {
        UriCipher::new(secret.as_bytes(), previous.map(str::as_bytes))
    }

    #[test]
    fn every_form_of_uri_is_encrypted_once_with_a_fresh_nonce() {
        let cipher = cipher("a", Some("a"));
        let uri = "amqp://u:hunter2@h";
        for plain in [json!({"src-uri": [uri, uri], "dest-uri": "malformed hunter2"}), json!([{"uri": uri}, 1])] {
            let stored = cipher.encrypt(plain.clone()).unwrap();
            assert!(!stored.to_string().contains("hunter2"));
            assert!(cipher.is_outdated(&plain) && !cipher.is_outdated(&stored));
            assert_ne!(cipher.encrypt(plain.clone()).unwrap(), stored);
            assert_eq!(cipher.decrypt(stored), plain);
        }
    }

    #[test]
    fn the_previous_secret_is_needed_only_until_a_value_is_encrypted_again() {
        let plain = json!({"uri": "amqp://"});
        let both = cipher("b", Some("a"));
        let old = cipher("a", None).encrypt(plain.clone()).unwrap();
        assert!(both.is_outdated(&old));
        assert_eq!(both.decrypt(old.clone()), plain);
        assert_eq!(cipher("b", None).decrypt(both.encrypt(old).unwrap()), plain);
    }

    #[test]
    fn peers_with_only_the_previous_secret_can_read_everything_until_the_switch() {
        let plain = json!({"uri": "amqp://"});
        let both = cipher("b", Some("a"));
        both.set_uses_previous(true);
        let stored = both.encrypt(plain.clone()).unwrap();
        assert_eq!(cipher("a", None).decrypt(stored.clone()), plain);
        assert_eq!(both.decrypt(stored.clone()), plain);
        assert!(!both.is_outdated(&stored));

        both.set_uses_previous(false);
        assert!(both.is_outdated(&stored));
    }

    #[test]
    fn what_cannot_be_decrypted_is_kept() {
        let own = cipher("b", Some("c"));
        let foreign = cipher("a", None).encrypt(json!({"uri": "amqp://"})).unwrap();
        for stored in [foreign, json!({"uri": PREFIX}), json!({"uri": format!("{PREFIX}!")})] {
            assert!(!own.is_outdated(&stored));
            assert_eq!(own.encrypt(own.decrypt(stored.clone())).unwrap(), stored);
        }
    }

    #[test]
    fn the_stored_format_is_stable_and_only_read_under_uri_keys() {
        let stored = "encrypted-uri:v1:BwcHBwcHBwcHBwcHDmNATMzT/3mQkEB3+9ONBR+JWXNkXh84TQ==";
        let read = cipher("a", None).decrypt(json!({"uri": stored, "queue": stored}));
        assert_eq!(read, json!({"uri": "amqp://", "queue": stored}));
    }
}
