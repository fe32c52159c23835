//! Errors that are reported to the client.

use std::borrow::Cow;

use warren_broker::ConnectionInfo;
use warren_connection::log_client;
use warren_proto::amqp10::{DecodeError, Encoded, Error, FrameError, MapWriter, Symbol, condition};

use crate::settings::ErrorScope;

/// Descriptions quote the client's input, and have to fit the smallest frame.
const MAX_DESCRIPTION: usize = 384;

/// An error condition with its description.
#[derive(Debug, Clone)]
pub struct Fault {
    pub condition: Cow<'static, str>,
    pub description: String,
    /// What it ends if it arises on a link.
    pub scope: ErrorScope,
    info: Encoded,
}

impl Fault {
    #[cold]
    pub fn new(condition: impl Into<Cow<'static, str>>, description: impl ToString) -> Self {
        let mut description = description.to_string();
        description.truncate(description.floor_char_boundary(MAX_DESCRIPTION));
        Fault { condition: condition.into(), description, scope: ErrorScope::Link, info: Encoded::default() }
    }

    pub fn invalid(description: impl ToString) -> Self {
        Fault::new(condition::INVALID_FIELD, description)
    }

    pub fn unsupported(feature: &str) -> Self {
        Fault::new(condition::NOT_IMPLEMENTED, format!("{feature} is not supported"))
    }

    pub fn with_scope(self, scope: ErrorScope) -> Self {
        Fault { scope, ..self }
    }

    pub fn with_info(self, write: impl FnOnce(&mut MapWriter<'_>)) -> Self {
        Fault { info: Encoded::map(write), ..self }
    }

    pub fn error(&self) -> Error<'_> {
        Error { condition: Symbol(&self.condition), description: Some(&self.description), info: self.info.as_map() }
    }

    /// Logs the fault as a warning.
    pub fn log(&self, client: &ConnectionInfo, event: &'static str) {
        log_client!(warn, client, condition = &*self.condition, description = self.description, "{event}");
    }
}

impl From<DecodeError> for Fault {
    fn from(error: DecodeError) -> Self {
        Fault::new(condition::DECODE_ERROR, error)
    }
}

impl From<FrameError> for Fault {
    fn from(error: FrameError) -> Self {
        Fault::new(condition::FRAMING_ERROR, error)
    }
}
