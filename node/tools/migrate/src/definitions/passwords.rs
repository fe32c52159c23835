//! The password hashes of users in definitions.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;
use warren_auth::PasswordHash;
use warren_metastore::records::HashingAlgorithm;

use crate::api::text;

/// `None` if the algorithm is unknown, or the hash is not base64.
pub fn password_hash(user: &Value) -> Option<PasswordHash> {
    let algorithm = HashingAlgorithm::from_name(text(user, "hashing_algorithm"))?;
    Some(PasswordHash { algorithm, bytes: STANDARD.decode(text(user, "password_hash")).ok()?, rounds: None })
}

/// Whether one user's hash may be what a login has made of the other's. Warren rehashes a password that an earlier
/// release has hashed, and keeps its salt.
pub(super) fn is_rehashed(source: &Value, target: &Value) -> bool {
    let hashes = password_hash(source).zip(password_hash(target));
    hashes.is_some_and(|(source, target)| HashingAlgorithm::share_pbkdf2_salt(&source.bytes, &target.bytes))
}
