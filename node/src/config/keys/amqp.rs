//! Keys for AMQP 0-9-1 and AMQP 1.0.

use warren_amqp10::ErrorScope;

use super::{Apply, Draft, name, put, set};
use crate::config::value::{self, ValueError};

pub(super) const KEYS: &[(&str, Apply)] = &[
    ("server_properties.*", |d, key, v| {
        put(&mut d.settings.amqp091.server_properties, key, v.to_owned());
        Ok(())
    }),
    ("handshake_timeout", |d, _, v| set(&mut d.settings.amqp091.handshake_timeout, value::milliseconds_or_infinity(v))),
    ("heartbeat", |d, _, v| {
        let heartbeat = value::duration(v, std::time::Duration::from_secs(1))?;
        if heartbeat.as_secs() > u64::from(u16::MAX) {
            return Err(ValueError::TooLong { text: v.to_owned(), most: u16::MAX });
        }
        d.settings.amqp091.heartbeat = heartbeat;
        Ok(())
    }),
    ("frame_max", |d, _, v| match value::bytes(v)? {
        size @ (0 | 4096..=2_147_483_647) => {
            d.settings.amqp091.frame_max = size as u32;
            Ok(())
        }
        _ => Err(ValueError::Neither { text: v.to_owned(), first: "0", second: "in 4096..2147483647" }),
    }),
    ("initial_frame_max", |d, _, v| match value::bytes(v)? {
        size @ 4096..=2_147_483_647 => {
            d.settings.amqp091.initial_frame_max = size as u32;
            Ok(())
        }
        _ => Err(ValueError::malformed(v, "in 4096..2147483647")),
    }),
    ("channel_max", channel_max),
    ("max_channels_per_connection", channel_max),
    ("session_max_per_connection", |d, _, v| {
        set(&mut d.settings.amqp10.max_sessions, value::integer(v, 1..=65_535).map(|n| n as u16))
    }),
    ("link_max_per_session", |d, _, v| {
        set(&mut d.settings.amqp10.max_links, value::integer(v, 1..=u32::MAX.into()).map(|n| n as u32))
    }),
    ("amqp10.max_link_credit", |d, _, v| {
        set(&mut d.settings.amqp10.max_link_credit, value::integer(v, 1..=i32::MAX as u64).map(|n| n as u32))
    }),
    ("amqp10.max_queue_credit", |d, _, v| {
        set(&mut d.settings.amqp10.max_queue_credit, value::integer(v, 1..=i32::MAX as u64).map(|n| n as u32))
    }),
    ("amqp10.max_incoming_window", |d, _, v| {
        set(&mut d.settings.amqp10.max_incoming_window, value::integer(v, 1..=i32::MAX as u64).map(|n| n as u32))
    }),
    ("amqp10.forced_close_condition", |d, _, v| name(&mut d.settings.amqp10.forced_close_condition, v)),
    ("amqp10.unauthorized_scope", |d, _, v| {
        let scopes = [("session", ErrorScope::Session), ("link", ErrorScope::Link)];
        set(&mut d.settings.amqp10.unauthorized_scope, value::word(v, &scopes))
    }),
    ("amqp10.management_request_timeout", |d, _, v| {
        set(&mut d.settings.amqp10.management_request_timeout, value::milliseconds(v))
    }),
];

fn channel_max(draft: &mut Draft, _: &[&str], text: &str) -> Result<(), ValueError> {
    draft.settings.amqp091.channel_max = value::integer(text, 0..=65_535)? as u16;
    Ok(())
}
