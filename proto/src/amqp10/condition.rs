//! Error conditions (sections 2.8.15 to 2.8.18).

/// A fault in the broker.
pub const INTERNAL_ERROR: &str = "amqp:internal-error";
/// The node does not exist.
pub const NOT_FOUND: &str = "amqp:not-found";
/// A permission is missing.
pub const UNAUTHORIZED_ACCESS: &str = "amqp:unauthorized-access";
/// Data cannot be decoded.
pub const DECODE_ERROR: &str = "amqp:decode-error";
/// A limit is reached.
pub const RESOURCE_LIMIT_EXCEEDED: &str = "amqp:resource-limit-exceeded";
/// A frame is used against its rules.
pub const NOT_ALLOWED: &str = "amqp:not-allowed";
/// A field has an unacceptable value.
pub const INVALID_FIELD: &str = "amqp:invalid-field";
/// The broker lacks the feature.
pub const NOT_IMPLEMENTED: &str = "amqp:not-implemented";
/// Another connection owns the node.
pub const RESOURCE_LOCKED: &str = "amqp:resource-locked";
/// The state of the node forbids the operation.
pub const PRECONDITION_FAILED: &str = "amqp:precondition-failed";
/// The node was deleted.
pub const RESOURCE_DELETED: &str = "amqp:resource-deleted";
/// The frame is out of turn.
pub const ILLEGAL_STATE: &str = "amqp:illegal-state";
/// A frame does not fit the peer's maximum size.
pub const FRAME_SIZE_TOO_SMALL: &str = "amqp:frame-size-too-small";
/// An operator closed the connection.
pub const FORCED: &str = "amqp:connection:forced";
/// A frame header is invalid.
pub const FRAMING_ERROR: &str = "amqp:connection:framing-error";
/// The incoming window was exceeded.
pub const WINDOW_VIOLATION: &str = "amqp:session:window-violation";
/// A link was used after it was detached with an error.
pub const ERRANT_LINK: &str = "amqp:session:errant-link";
/// The handle is attached already.
pub const HANDLE_IN_USE: &str = "amqp:session:handle-in-use";
/// The handle is not attached.
pub const UNATTACHED_HANDLE: &str = "amqp:session:unattached-handle";
/// A transfer came without link credit.
pub const TRANSFER_LIMIT_EXCEEDED: &str = "amqp:link:transfer-limit-exceeded";
/// A message is larger than the link allows.
pub const MESSAGE_SIZE_EXCEEDED: &str = "amqp:link:message-size-exceeded";
