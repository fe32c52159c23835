//! A cluster's definitions in a normal form, so that those of any RabbitMQ version and of Warren can be compared.

pub mod defaults;
pub mod diff;
pub mod document;
mod key;
mod mirroring;
pub mod normalize;
mod obfuscate;
mod passwords;
mod transform;

pub use key::{Key, Kind};
pub use obfuscate::obfuscate;
pub use passwords::password_hash;
pub use transform::{Transform, is_generated_name};

/// Objects, each after those it depends on. A value is a JSON object with the fields that are not in the key.
pub type Definitions = std::collections::BTreeMap<Key, serde_json::Value>;
