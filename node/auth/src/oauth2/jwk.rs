//! A signing key, read from a JWK (RFC 7517) or from PEM.
//!
//! Providers stray from the standard in ways that leave the key itself in no doubt, so only the members that make up
//! the key are read, and leniently.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::{Algorithm, DecodingKey};
use serde_json::Value;

/// The beginnings of the names of encryption algorithms for public keys (RFC 7518, 4.1).
const ENCRYPTION: [&str; 3] = ["RSA-OAEP", "RSA1_5", "ECDH-"];

/// Why a JWK verifies no token.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Unusable {
    #[error("it is for encryption")]
    Encryption,
    #[error("its type is not RSA, EC on P-256 or P-384, or Ed25519")]
    Type,
    #[error("its member `{0}` is missing or malformed")]
    Member(&'static str),
    #[error("it is a shared secret, with which anyone who downloads it could sign")]
    PublishedSecret,
}

pub struct SigningKey {
    pub id: Option<String>,
    pub key: DecodingKey,
    /// The only algorithm that the key is for.
    pub algorithm: Option<Algorithm>,
}

impl SigningKey {
    pub fn from_jwk(jwk: &Value) -> Result<SigningKey, Unusable> {
        let algorithm = jwk["alg"].as_str().unwrap_or_default();
        if jwk["use"] == "enc" || ENCRYPTION.iter().any(|name| algorithm.starts_with(name)) {
            return Err(Unusable::Encryption);
        }
        // Ignore a non-standard algorithm name, such as UAA's `SHA256withRSA`. The key then serves all algorithms of
        // its type.
        Ok(SigningKey {
            id: jwk["kid"].as_str().map(str::to_owned),
            key: material(jwk)?,
            algorithm: algorithm.parse().ok(),
        })
    }

    /// Whether it may verify signatures of this algorithm.
    pub fn is_for(&self, algorithm: Algorithm) -> bool {
        self.key.family() == algorithm.family() && self.algorithm.is_none_or(|only| only == algorithm)
    }

    /// Reads a public key or a certificate in PEM format, or a JWK.
    pub fn from_file(content: &[u8]) -> Option<SigningKey> {
        let readers = [DecodingKey::from_rsa_pem, DecodingKey::from_ec_pem, DecodingKey::from_ed_pem];
        match readers.iter().find_map(|read| read(content).ok()) {
            Some(key) => Some(SigningKey { id: None, key, algorithm: None }),
            None => SigningKey::from_jwk(&serde_json::from_slice(content).ok()?).ok(),
        }
    }
}

fn material(jwk: &Value) -> Result<DecodingKey, Unusable> {
    let point = |size| {
        DecodingKey::from_ec_components(&coordinate(jwk, "x", size)?, &coordinate(jwk, "y", size)?)
            .map_err(|_| Unusable::Member("x"))
    };
    match (jwk["kty"].as_str().unwrap_or_default(), jwk["crv"].as_str().unwrap_or_default()) {
        ("RSA", _) => match jwk["value"].as_str().filter(|_| jwk["n"].is_null()) {
            // UAA publishes the key as PEM in `value`.
            Some(pem) => DecodingKey::from_rsa_pem(pem.as_bytes()).map_err(|_| Unusable::Member("value")),
            None => Ok(DecodingKey::from_rsa_raw_components(&integer(jwk, "n")?, &integer(jwk, "e")?)),
        },
        ("EC", "P-256") => point(32),
        ("EC", "P-384") => point(48),
        ("OKP", "Ed25519") => DecodingKey::from_ed_components(&URL_SAFE_NO_PAD.encode(bytes(jwk, "x")?))
            .map_err(|_| Unusable::Member("x")),
        ("oct", _) => DecodingKey::from_secret(&bytes(jwk, "k")?).map_err(|_| Unusable::Member("k")),
        _ => Err(Unusable::Type),
    }
}

/// Decodes a member of a JWK, which must not be empty. Accepts either alphabet of base64, with or without padding and
/// line breaks.
fn bytes(jwk: &Value, member: &'static str) -> Result<Vec<u8>, Unusable> {
    let text = jwk[member].as_str().unwrap_or_default().replace(['=', '\r', '\n'], "");
    let decoded = URL_SAFE_NO_PAD.decode(text.replace('+', "-").replace('/', "_"));
    decoded.ok().filter(|bytes| !bytes.is_empty()).ok_or(Unusable::Member(member))
}

/// Without leading zeros, such as the sign byte that Java adds.
fn integer(jwk: &Value, member: &'static str) -> Result<Vec<u8>, Unusable> {
    let digits: Vec<u8> = bytes(jwk, member)?.into_iter().skip_while(|byte| *byte == 0).collect();
    if digits.is_empty() { Err(Unusable::Member(member)) } else { Ok(digits) }
}

/// An integer of exactly `size` bytes, encoded as the standard asks.
fn coordinate(jwk: &Value, member: &'static str, size: usize) -> Result<String, Unusable> {
    let digits = integer(jwk, member)?;
    let zeros = size.checked_sub(digits.len()).ok_or(Unusable::Member(member))?;
    Ok(URL_SAFE_NO_PAD.encode([vec![0; zeros], digits].concat()))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn numbers_are_read_however_they_are_written() {
        for text in ["-_8", "+/8=", "APv_", "AP\nv/"] {
            let jwk = json!({"x": text});
            assert_eq!(integer(&jwk, "x"), Ok(vec![0xfb, 0xff]), "{text}");
            assert_eq!(coordinate(&jwk, "x", 3).as_deref(), Ok("APv_"));
            assert_eq!(coordinate(&jwk, "x", 1), Err(Unusable::Member("x")));
        }
    }

    #[test]
    fn a_key_that_cannot_verify_says_why() {
        for (jwk, expected) in [
            (json!({"kty": "RSA", "n": "AQAB", "e": "AQAB", "alg": "SHA256withRSA", "x5c": "odd"}), None),
            (json!({"kty": "RSA", "n": "AQAB", "e": "AQAB", "alg": "RSA-OAEP-256"}), Some(Unusable::Encryption)),
            (json!({"kty": "RSA", "n": "AQAB", "e": "AQAB", "use": "enc"}), Some(Unusable::Encryption)),
            (json!({"kty": "RSA", "n": "AA", "e": "AQAB"}), Some(Unusable::Member("n"))),
            (json!({"kty": "oct", "k": "=="}), Some(Unusable::Member("k"))),
            (json!({"kty": "EC", "crv": "P-521"}), Some(Unusable::Type)),
            (json!("text"), Some(Unusable::Type)),
        ] {
            assert_eq!(SigningKey::from_jwk(&jwk).err(), expected, "{jwk}");
        }
    }
}
