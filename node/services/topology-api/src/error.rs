//! Failed requests and their status codes.

use warren_broker::BrokerError;

/// Why a request failed. Its text is for the client.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ApiError {
    /// The request is malformed or does not apply to the object.
    #[error("{0}")]
    BadRequest(String),
    /// The user lacks a permission.
    #[error("{0}")]
    Unauthorized(String),
    /// The name is reserved, or a limit is reached.
    #[error("{0}")]
    Forbidden(String),
    /// The path names nothing.
    #[error("{0}")]
    NotFound(String),
    /// The path takes only these methods.
    #[error("method not allowed; use {}", .0.join(", "))]
    MethodNotAllowed(&'static [&'static str]),
    /// The object exists with other properties, or its type rejects the arguments.
    #[error("{0}")]
    Conflict(String),
    /// A fault in the broker.
    #[error("{0}")]
    Internal(String),
    /// The outcome is unknown, and the request may be retried.
    #[error("{0}")]
    Unavailable(String),
}

impl ApiError {
    /// The HTTP status code.
    pub fn status(&self) -> u16 {
        match self {
            ApiError::BadRequest(_) => 400,
            ApiError::Unauthorized(_) | ApiError::Forbidden(_) => 403,
            ApiError::NotFound(_) => 404,
            ApiError::MethodNotAllowed(_) => 405,
            ApiError::Conflict(_) => 409,
            ApiError::Internal(_) => 500,
            ApiError::Unavailable(_) => 503,
        }
    }

    /// For operations where a missing or unsuitable object is a fault of the request's body.
    pub(crate) fn in_body(error: BrokerError) -> Self {
        match error.into() {
            ApiError::NotFound(text) | ApiError::Conflict(text) => ApiError::BadRequest(text),
            other => other,
        }
    }

    pub(crate) fn default_exchange() -> Self {
        ApiError::Forbidden("operation not permitted on the default exchange".into())
    }

    pub(crate) fn reserved(kind: &str, name: &str, vhost: &str) -> Self {
        ApiError::Forbidden(format!("{kind} '{name}' in vhost '{vhost}' has the reserved prefix 'amq.'"))
    }
}

impl From<BrokerError> for ApiError {
    fn from(error: BrokerError) -> Self {
        let text = error.to_string();
        match error {
            BrokerError::NotFound(_) => ApiError::NotFound(text),
            // This can only be a missing permission, because handlers refuse reserved names before they call the
            // broker.
            BrokerError::AccessRefused(_) => ApiError::Unauthorized(text),
            BrokerError::PreconditionFailed(_) => ApiError::Conflict(text),
            BrokerError::NotAllowed(_) => ApiError::Forbidden(text),
            BrokerError::Timeout(_) => ApiError::Unavailable(text),
            BrokerError::Internal(_) => ApiError::Internal(text),
            BrokerError::ResourceLocked(_) | BrokerError::NotImplemented(_) | BrokerError::Deprecated(_) => {
                ApiError::BadRequest(text)
            }
        }
    }
}
