//! Encrypted configuration values, private keys in PEM, and the names in certificates.

#![no_main]

#[allow(dead_code)]
#[path = "../../net/src/tls/certificate.rs"]
mod certificate;
#[path = "../../net/src/tls/key.rs"]
mod key;
#[allow(dead_code)]
#[path = "../../net/src/tls/normalize.rs"]
mod normalize;
#[allow(dead_code)]
#[path = "../../src/sealed.rs"]
mod sealed;
#[allow(dead_code)]
#[path = "../../src/secrets.rs"]
mod secrets;

use aes::cipher::block_padding::Pkcs7;
use aes::cipher::{BlockModeEncrypt, KeyIvInit};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use certificate::{Certificate, LoginFrom, SanType};

const PASSPHRASE: &str = "p";

/// An Erlang term, encrypted in the default scheme.
fn term(payload: &[u8]) {
    let (salt, iv) = ([0; 16], [0; 16]);
    let key = pbkdf2::pbkdf2_hmac_array::<sha2::Sha256, 16>(PASSPHRASE.as_bytes(), &salt, 1);
    let cipher = cbc::Encryptor::<aes::Aes128>::new(&key.into(), &iv.into());
    let encrypted = [&salt[..], &iv, &cipher.encrypt_padded_vec::<Pkcs7>(payload)].concat();
    let scheme = secrets::Scheme::default();
    if let Ok(term) = scheme.decrypt(&BASE64_STANDARD.encode(encrypted), PASSPHRASE) {
        assert_eq!(scheme.decrypt(&scheme.encrypt(&term, PASSPHRASE, [0; 32]), PASSPHRASE), Ok(term));
    }
}

fn text(text: &str) {
    let _ = secrets::Scheme::default().decrypt(text, PASSPHRASE);
    assert_eq!(secrets::Term::parse(text).to_string(), text);
    // A PKCS #8 key says how long its decryption takes.
    let _ = key::parse(text, Some(PASSPHRASE).filter(|_| !text.contains("ENCRYPTED")));
}

fn names(der: &[u8]) {
    let Ok(certificate) = Certificate::parse(&der.into()) else { return };
    assert!(certificate.subject().is_ascii() && certificate.issuer().is_ascii());
    let _ = (certificate.serial_number(), certificate.validity(), certificate.not_before(), certificate.not_after());
    certificate.login_name(LoginFrom::CommonName);
    for kind in [SanType::Dns, SanType::Ip, SanType::Email, SanType::Uri, SanType::OtherName] {
        certificate.login_name(LoginFrom::SubjectAltName(kind, 0));
    }
}

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    let [kind, input @ ..] = data else { return };
    match kind % 3 {
        0 => term(input),
        1 => text(&String::from_utf8_lossy(input)),
        _ => names(input),
    }
});
