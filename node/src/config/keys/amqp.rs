//! Keys for the limits that AMQP 0-9-1 negotiates. Some of the keys also apply to other protocols.

use warren_amqp091::Compatibility;

use super::{Draft, Key, key, millis, put, set};
use crate::config::value::{self, ValueError};

pub(super) const KEYS: &[Key] = &[
    key("handshake_timeout", "10s", "time to complete the protocol handshake, or `infinity`")
        .parsed(|d, _, v| set(&mut d.settings.handshake.handshake_timeout, value::milliseconds_or_infinity(v)))
        .shown(|s| millis(s.handshake.handshake_timeout)),
    key("heartbeat", "60", "proposed heartbeat timeout in seconds")
        .parsed(|d, _, v| {
            let heartbeat = value::duration(v, std::time::Duration::from_secs(1))?;
            if heartbeat.as_secs() > u64::from(u16::MAX) {
                return Err(ValueError::TooLong { text: v.to_owned(), most: u16::MAX });
            }
            d.settings.handshake.heartbeat = heartbeat;
            Ok(())
        })
        .shown(|s| s.handshake.heartbeat.as_secs().into()),
    key("frame_max", "131072", "largest frame: at least 4096, or 0 for no limit")
        .parsed(|d, _, v| match value::bytes(v)? {
            size @ (0 | 4096..=2_147_483_647) => {
                d.settings.handshake.frame_max = size as u32;
                Ok(())
            }
            _ => Err(ValueError::Neither { text: v.to_owned(), first: "0", second: "in 4096..2147483647" }),
        })
        .shown(|s| s.handshake.frame_max.into()),
    key(
        "initial_frame_max",
        "8192",
        "largest frame before negotiation, in both versions of AMQP and the stream protocol; 65536 with the \
         `oauth2` backend",
    )
    .parsed(|d, _, v| match value::bytes(v)? {
        size @ 4096..=2_147_483_647 => {
            d.settings.handshake.initial_frame_max = size as u32;
            Ok(())
        }
        _ => Err(ValueError::malformed(v, "in 4096..2147483647")),
    })
    .shown(|s| s.handshake.initial_frame_max.into()),
    key("channel_max", "2047", "channels per connection; 0 for no limit")
        .parsed(channel_max)
        .also(&["max_channels_per_connection"])
        .shown(|s| s.handshake.channel_max.into()),
    key(
        "rabbitmq_compatibility",
        "none",
        "`4.2` selects the [rules that older programs expect](compatibility.md#programs-written-for-42)",
    )
    .parsed(|d, _, v| {
        let choices = [("none", Compatibility::None), ("4.2", Compatibility::RabbitMq42)];
        let compatibility = value::word(v, &choices);
        let is_4_2 = matches!(compatibility, Ok(Compatibility::RabbitMq42));
        d.settings.queues.requeues_to_back = is_4_2;
        d.settings.queues.unlimited_wildcards = is_4_2;
        set(&mut d.settings.handshake.compatibility, compatibility)
    }),
    key("server_properties.*", "", "adds or overrides a property sent to clients")
        .parsed(|d, key, v| {
            put(&mut d.settings.handshake.server_properties, key, v.to_owned());
            Ok(())
        })
        .shown(|s| s.handshake.server_properties.iter().cloned().collect()),
];

fn channel_max(draft: &mut Draft, _: &[&str], text: &str) -> Result<(), ValueError> {
    draft.settings.handshake.channel_max = value::integer(text, 0..=65_535)? as u16;
    Ok(())
}
