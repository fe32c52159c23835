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
    Some(PasswordHash { algorithm, bytes: STANDARD.decode(text(user, "password_hash")).ok()? })
}
