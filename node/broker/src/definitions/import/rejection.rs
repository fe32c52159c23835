//! Why one object of a definitions document cannot be imported.

use serde_json::Value;
use warren_cluster::feature_flags::FeatureDenied;
use warren_error::BrokerError;
use warren_metastore::field_json::NotATable;

use super::lines;
use crate::definitions::queue_arguments::InvalidFormerSets;
use crate::definitions_document::InvalidTags;
use crate::operations::admin::AdminError;
use crate::operations::parameter_limits::TooLarge;
use crate::operations::policy::SetError;
use crate::operations::rules::{self, MAX_NAME};
use crate::uri_cipher;

/// The texts follow the object's name.
#[derive(Debug, thiserror::Error)]
pub(super) enum Rejection {
    #[error("its alternate-exchange is not a text")]
    AlternateExchange,
    #[error("'{found}' is neither 'queue' nor 'exchange'")]
    DestinationType { found: String },
    #[error("its routing key is longer than {MAX_NAME} bytes")]
    RoutingKey,
    #[error("its value is not a text")]
    ValueNotText,
    #[error("its definition {0} is not an object")]
    Definition(Value),
    #[error("its priority {0} is not an integer")]
    Priority(Value),
    #[error("policies have a place of their own in definitions")]
    PolicyAsParameter,
    #[error("component {component} not found")]
    UnknownComponent { component: String },
    #[error("its password_hash is not base64: {0}")]
    PasswordHash(#[from] base64::DecodeError),
    #[error("the hashing algorithm '{name}' is not available")]
    HashingAlgorithm { name: String },
    #[error("{}", lines(.0))]
    Setting(SetError),
    #[error(transparent)]
    Rule(#[from] rules::Invalid),
    #[error(transparent)]
    Tags(#[from] InvalidTags),
    #[error(transparent)]
    Arguments(#[from] NotATable),
    #[error(transparent)]
    FormerSets(#[from] InvalidFormerSets),
    #[error(transparent)]
    Declaration(#[from] BrokerError),
    #[error(transparent)]
    Admin(#[from] AdminError),
    #[error(transparent)]
    Deprecated(#[from] FeatureDenied),
    #[error(transparent)]
    TooLarge(#[from] TooLarge),
    #[error(transparent)]
    Encryption(#[from] uri_cipher::EncryptError),
}
