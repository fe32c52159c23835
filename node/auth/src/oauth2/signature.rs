//! Verifies the signature of a token.

use aws_lc_rs::signature::{
    RSA_PKCS1_1024_8192_SHA256_FOR_LEGACY_USE_ONLY, RSA_PKCS1_1024_8192_SHA512_FOR_LEGACY_USE_ONLY,
    RsaPublicKeyComponents, UnparsedPublicKey,
};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::{Algorithm, DecodingKey, DecodingKeyKind};
use serde_json::Value;

/// Returns the token's claims if `key` signed it. The caller has checked that `algorithm` is one for that key.
pub(super) fn verified_claims(token: &[u8], key: &DecodingKey, algorithm: Algorithm) -> Option<Value> {
    let (message, signature) = str::from_utf8(token).ok()?.rsplit_once('.')?;
    if !is_valid(signature, message.as_bytes(), key, algorithm) {
        return None;
    }
    jsonwebtoken::dangerous::insecure_decode_claims(token).ok().filter(Value::is_object)
}

fn is_valid(signature: &str, message: &[u8], key: &DecodingKey, algorithm: Algorithm) -> bool {
    // Verify RS256 and RS512 directly, because jsonwebtoken requires RSA keys of 2,048 bits and some providers use
    // shorter ones.
    let parameters = match algorithm {
        Algorithm::RS256 => &RSA_PKCS1_1024_8192_SHA256_FOR_LEGACY_USE_ONLY,
        Algorithm::RS512 => &RSA_PKCS1_1024_8192_SHA512_FOR_LEGACY_USE_ONLY,
        _ => return jsonwebtoken::crypto::verify(signature, message, key, algorithm).unwrap_or(false),
    };

    let Ok(signature) = URL_SAFE_NO_PAD.decode(signature) else { return false };
    match key.kind() {
        DecodingKeyKind::SecretOrDer(der) => {
            UnparsedPublicKey::new(parameters, der).verify(message, &signature).is_ok()
        }
        DecodingKeyKind::RsaModulusExponent { n, e } => {
            RsaPublicKeyComponents { n, e }.verify(parameters, message, &signature).is_ok()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // From `openssl genrsa 1024` and `openssl dgst -sha256 -sign`.
    const MODULUS: &str = "0RWQL7qxw_EKtfjRTZ1ZmXQAAUfnplHvgZMi2o8sHOJdWbQCveHIrnOFKZaAs0eehIuFDLz_hWj51RD58USJ7a\
        KC1SHQN-iY39nqZvBwrENQ3HkGGQjy-CwpZ9cLFtW_1YAicnHaHJr3ryyyY_HnZOMotL3Y1GMOC25nZfyAAos";
    const SIGNATURE: &str = "bWAGQsQ6ERteFh-9W5nn9w2Xp8sCtaHOMmjsK4OuVLdv8w7IWT8jHnr5YQNOe264RV7GBLjB_rB_t3YpOy-Num\
        dVEq1yixOXx3XAl4pLi_I2GXg3CZLP6QCcbxwoyvXQWTgUnPqLLTcsDy9B4gmpygEWZMImzwtdG8we4hXmi34";

    #[test]
    fn a_key_of_1024_bits_verifies_only_what_it_signed() {
        let key = DecodingKey::from_rsa_components(MODULUS, "AQAB").unwrap();
        let verify = |claims: &str| {
            let header = URL_SAFE_NO_PAD.encode(r#"{"alg":"RS256"}"#);
            let token = format!("{header}.{}.{SIGNATURE}", URL_SAFE_NO_PAD.encode(claims));
            verified_claims(token.as_bytes(), &key, Algorithm::RS256)
        };

        assert_eq!(verify(r#"{"sub":"a"}"#), Some(serde_json::json!({"sub": "a"})));
        assert_eq!(verify(r#"{"sub":"b"}"#), None);
    }
}
