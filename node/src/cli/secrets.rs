//! `encode`, `decode`, `encrypt_conf_value`, `decrypt_conf_value`.

use warren_config::sealed;
use warren_config::secrets::{Scheme, Term};

use super::commands::Secret;
use super::{Call, format};
use crate::process::exit::Exit;

/// The prefix of an encrypted value in a configuration file.
const PREFIX: &str = "encrypted:";

/// Encrypts or decrypts the value.
pub fn run(call: &Call, secret: Secret) -> Exit {
    let value = call.text("value");
    let passphrase = call.text("passphrase");
    if value.is_empty() || passphrase.is_empty() {
        complain!("Error:\nvalue and passphrase cannot be empty strings");
        return Exit::Data;
    }
    let scheme = match Scheme::new(call.text("cipher"), call.text("hash"), call.text("iterations")) {
        Ok(scheme) => scheme,
        Err(why) => {
            complain!("Error:\n{why}");
            return Exit::Usage;
        }
    };
    let mut random = [0; 32];
    if let Err(error) = getrandom::fill(&mut random) {
        complain!("Error:\nthe random number generator failed: {error}");
        return Exit::Software;
    }
    let result = match secret {
        Secret::Encode => {
            Ok(format!("{{encrypted,<<\"{}\">>}}", scheme.encrypt(&Term::parse(value), passphrase, random)))
        }
        // The default is Warren's own format, which needs no cipher settings to decrypt, and detects corruption.
        Secret::EncryptConfValue
            if ["cipher", "hash", "iterations"].iter().all(|option| call.text(option).is_empty()) =>
        {
            let [random @ .., _, _, _, _] = random;
            Ok(format!("{PREFIX}{}", sealed::seal(value, passphrase, random)))
        }
        Secret::EncryptConfValue => {
            let value = Term::Binary(value.as_bytes().to_vec());
            Ok(format!("{PREFIX}{}", scheme.encrypt(&value, passphrase, random)))
        }
        Secret::Decode => {
            let inner = value.strip_prefix("{encrypted,").and_then(|rest| rest.strip_suffix('}')).unwrap_or(value);
            scheme.decrypt(&Term::parse(inner.trim()).text(), passphrase).map(|term| term.to_string())
        }
        Secret::DecryptConfValue => {
            let value = value.strip_prefix(PREFIX).unwrap_or(value);
            scheme.decrypt_value(value, passphrase)
        }
    };
    match result {
        Ok(text) => {
            super::print(&format::text(call.formatter(), &text));
            Exit::Ok
        }
        Err(why) => {
            complain!("Error:\nFailed to decrypt the value: {why}");
            Exit::Data
        }
    }
}
