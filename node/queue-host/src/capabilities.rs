//! What each queue type supports.
//!
//! Code reads this table or matches [`QueueKind`] exhaustively, so that the compiler flags every decision that a new
//! type needs.

use warren_metastore::records::QueueKind;

/// The features of a queue type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Capabilities {
    /// It may be exclusive, auto-delete, non-durable or server-named.
    pub temporary: bool,
    /// `queue.delete` honours `if-unused` and `if-empty`.
    pub conditional_delete: bool,
    /// Its consumers can share a channel-wide prefetch limit.
    pub global_qos: bool,
}

impl Capabilities {
    /// The capabilities of `kind`.
    pub const fn of(kind: QueueKind) -> Self {
        match kind {
            QueueKind::Classic | QueueKind::MqttQos0 => {
                Self { temporary: true, conditional_delete: true, global_qos: true }
            }
            QueueKind::Stream => Self { conditional_delete: true, ..Self::of(QueueKind::Quorum) },
            QueueKind::Quorum => Self { temporary: false, conditional_delete: false, global_qos: false },
        }
    }
}
