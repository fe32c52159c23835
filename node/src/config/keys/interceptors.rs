//! Keys for message interceptors.

use warren_proto::message::Stamping;

use super::{Key, set};
use crate::config::value::{self, ValueError};

pub(super) const KEYS: &[Key] = &[
    ("message_interceptors.incoming.set_header_timestamp.overwrite", "", |d, _, v| {
        set(&mut d.settings.interceptors.timestamp, overwrite(v))
    }),
    ("message_interceptors.incoming.set_header_routing_node.overwrite", "", |d, _, v| {
        set(&mut d.settings.interceptors.routing_node, overwrite(v))
    }),
    ("message_interceptors.outgoing.timestamp.enabled", "false", |d, _, v| {
        set(&mut d.settings.interceptors.sent_time, value::boolean(v))
    }),
];

/// Either value switches the interceptor on.
fn overwrite(text: &str) -> Result<Stamping, ValueError> {
    Ok(if value::boolean(text)? { Stamping::Always } else { Stamping::IfAbsent })
}
