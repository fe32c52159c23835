//! Keys for message interceptors.

use warren_proto::message::Stamping;

use super::{Key, key, set};
use crate::config::value::{self, ValueError};

pub(super) const KEYS: &[Key] = &[
    key(
        "message_interceptors.incoming.set_header_timestamp.overwrite",
        "",
        "either value [stamps](../guides/interceptors.md) messages with their arrival time",
    )
    .parsed(|d, _, v| set(&mut d.settings.interceptors.timestamp, overwrite(v))),
    key(
        "message_interceptors.incoming.set_header_routing_node.overwrite",
        "",
        "either value stamps them with the node that received them",
    )
    .parsed(|d, _, v| set(&mut d.settings.interceptors.routing_node, overwrite(v))),
    key("message_interceptors.outgoing.timestamp.enabled", "false", "stamps them with the time of their delivery")
        .boolean(|s| &mut s.interceptors.sent_time),
];

/// Either value switches the interceptor on.
fn overwrite(text: &str) -> Result<Stamping, ValueError> {
    Ok(if value::boolean(text)? { Stamping::Always } else { Stamping::IfAbsent })
}
