//! Failed requests, with RabbitMQ's status codes and bodies.

use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use serde_json::json;
use warren_management::{Cause, Code, Error};

/// Reasons may quote the request, so their length is limited.
const MAX_REASON: usize = 4096;

/// The result of a handler.
pub type Result<T = Response> = std::result::Result<T, ApiError>;

/// A response of the form `{"error": ..., "reason": ...}`. Without a reason it has no body.
#[derive(Debug)]
pub struct ApiError {
    pub(crate) status: StatusCode,
    pub(crate) error: &'static str,
    pub(crate) reason: String,
}

impl ApiError {
    pub(crate) fn new(status: StatusCode, error: &'static str, reason: impl ToString) -> Self {
        let mut reason = reason.to_string();
        // Truncate every reason but that of a 409. The refusal of a plan has that status and limits its own length, and
        // truncating it would cut off the command that it tells the user to run.
        if status != StatusCode::CONFLICT {
            reason.truncate(reason.floor_char_boundary(MAX_REASON));
        }
        ApiError { status, error, reason }
    }

    /// 400. The reason should name the field at fault.
    pub fn bad_request(reason: impl ToString) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "bad_request", reason)
    }

    /// 404.
    pub fn not_found() -> Self {
        Self::new(StatusCode::NOT_FOUND, "Object Not Found", "Not Found")
    }

    /// The user is known and may not do this. RabbitMQ's clients expect 401, not 403.
    pub fn refused(reason: impl ToString) -> Self {
        Self::new(StatusCode::UNAUTHORIZED, "not_authorised", reason)
    }

    /// The configuration forbids this to everybody.
    pub(crate) fn restricted(what: &str) -> Self {
        let reason = format!("management.restrictions forbids changes to {what}");
        Self::new(StatusCode::METHOD_NOT_ALLOWED, "method_not_allowed", reason)
    }

    /// Puts RabbitMQ's word for the problem before the reason, for clients that look for it.
    pub(crate) fn tagged(self, word: &str) -> Self {
        Self::new(self.status, self.error, format!("{word}: {}", self.reason))
    }

    pub(crate) fn response(&self) -> Response {
        if self.reason.is_empty() {
            return self.status.into_response();
        }
        crate::reply::json(self.status, &json!({"error": self.error, "reason": self.reason}))
    }
}

impl<E: Into<Error>> From<E> for ApiError {
    fn from(error: E) -> Self {
        let error: Error = error.into();
        let Error { code, message, cause } = error.naming_query();
        match code {
            Code::NotFound | Code::NoSuchUser | Code::NoSuchVhost => {
                Self::new(StatusCode::NOT_FOUND, "not_found", message)
            }
            Code::Unavailable if cause == Some(Cause::Compacted) => Self::new(StatusCode::GONE, "compacted", message),
            // Not 404, which RabbitMQ's Go client takes for a successful deletion.
            Code::Invalid if cause == Some(Cause::NeedsForce) => {
                Self::new(StatusCode::CONFLICT, "needs_force", message)
            }
            Code::Invalid if cause == Some(Cause::Protected) => Self::new(StatusCode::CONFLICT, "protected", message),
            // The API is served only by a running broker, so `Unavailable` means that an object's state forbids the
            // request.
            Code::Invalid | Code::Exists | Code::Unavailable | Code::WrongState => Self::bad_request(message),
            Code::AccessRefused => Self::refused(message),
            Code::Timeout if cause == Some(Cause::NoQuorum) => {
                Self::new(StatusCode::SERVICE_UNAVAILABLE, "service_unavailable", message)
            }
            Code::Timeout => Self::new(StatusCode::SERVICE_UNAVAILABLE, "timeout", message),
            Code::Internal => Self::new(StatusCode::INTERNAL_SERVER_ERROR, "internal_server_error", message),
        }
    }
}

#[cfg(test)]
mod tests {
    use warren_broker::metadata::WriteError;

    use super::*;

    #[test]
    fn a_write_that_was_not_tried_is_told_from_one_with_an_unknown_outcome() {
        let errors = [WriteError::NoQuorum, WriteError::Timeout].map(ApiError::from);
        assert_eq!(
            errors.map(|error| (error.status.as_u16(), error.error)),
            [(503, "service_unavailable"), (503, "timeout")]
        );
    }
}
