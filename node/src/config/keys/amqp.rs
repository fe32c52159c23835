//! Keys for what AMQP 0-9-1 negotiates. Other protocols take some of it over.

use warren_amqp091::Compatibility;

use super::{Draft, Key, put, set};
use crate::config::value::{self, ValueError};

pub(super) const KEYS: &[Key] = &[
    ("server_properties.*", "", |d, key, v| {
        put(&mut d.settings.handshake.server_properties, key, v.to_owned());
        Ok(())
    }),
    ("handshake_timeout", "10s", |d, _, v| {
        set(&mut d.settings.handshake.handshake_timeout, value::milliseconds_or_infinity(v))
    }),
    ("heartbeat", "60", |d, _, v| {
        let heartbeat = value::duration(v, std::time::Duration::from_secs(1))?;
        if heartbeat.as_secs() > u64::from(u16::MAX) {
            return Err(ValueError::TooLong { text: v.to_owned(), most: u16::MAX });
        }
        d.settings.handshake.heartbeat = heartbeat;
        Ok(())
    }),
    ("frame_max", "131072", |d, _, v| match value::bytes(v)? {
        size @ (0 | 4096..=2_147_483_647) => {
            d.settings.handshake.frame_max = size as u32;
            Ok(())
        }
        _ => Err(ValueError::Neither { text: v.to_owned(), first: "0", second: "in 4096..2147483647" }),
    }),
    ("initial_frame_max", "8192", |d, _, v| match value::bytes(v)? {
        size @ 4096..=2_147_483_647 => {
            d.settings.handshake.initial_frame_max = size as u32;
            Ok(())
        }
        _ => Err(ValueError::malformed(v, "in 4096..2147483647")),
    }),
    ("rabbitmq_compatibility", "none", |d, _, v| {
        let choices = [("none", Compatibility::None), ("4.2", Compatibility::RabbitMq42)];
        set(&mut d.settings.handshake.compatibility, value::word(v, &choices))
    }),
    ("channel_max", "2047", channel_max),
    ("max_channels_per_connection", "", channel_max),
];

fn channel_max(draft: &mut Draft, _: &[&str], text: &str) -> Result<(), ValueError> {
    draft.settings.handshake.channel_max = value::integer(text, 0..=65_535)? as u16;
    Ok(())
}
