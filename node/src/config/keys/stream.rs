//! Keys for the stream protocol.

use super::{Apply, name, set};
use crate::config::value;

pub(super) const KEYS: &[(&str, Apply)] = &[
    ("stream.listeners.tcp", |d, key, v| d.stream_listeners.set(key, v)),
    ("stream.listeners.tcp.*", |d, key, v| d.stream_listeners.set(key, v)),
    ("stream.advertised_host", |d, _, v| name(d.settings.stream.tcp.advertised_host.insert(String::new()), v)),
    ("stream.advertised_port", |d, _, v| set(&mut d.settings.stream.tcp.advertised_port, value::port(v).map(Some))),
    ("stream.listeners.ssl", |d, key, v| d.stream_ssl_listeners.set(key, v)),
    ("stream.listeners.ssl.*", |d, key, v| d.stream_ssl_listeners.set(key, v)),
    ("stream.data_dir", |d, _, v| set(&mut d.settings.stream.data_dir, Ok(Some(v.into())))),
    ("stream.advertised_tls_host", |d, _, v| name(d.settings.stream.ssl.advertised_host.insert(String::new()), v)),
    ("stream.advertised_tls_port", |d, _, v| set(&mut d.settings.stream.ssl.advertised_port, value::port(v).map(Some))),
    ("stream.frame_max", |d, _, v| {
        set(&mut d.settings.stream.tuning.frame_max, value::integer(v, 0..=512 << 20).map(|n| n as u32))
    }),
    ("stream.heartbeat", |d, _, v| {
        set(&mut d.settings.stream.tuning.heartbeat, value::integer(v, 0..=65_535).map(|n| n as u16))
    }),
    ("stream.initial_credits", |d, _, v| {
        set(&mut d.settings.stream.tuning.initial_credits, value::integer(v, 1..=u32::MAX.into()))
    }),
    ("stream.credits_required_for_unblocking", |d, _, v| {
        set(&mut d.settings.stream.tuning.credits_required_for_unblocking, value::integer(v, 0..=u32::MAX.into()))
    }),
    ("stream.max_connections", |d, _, v| set(&mut d.settings.stream.tuning.max_connections, value::limit(v))),
    ("stream.max_super_stream_partitions", |d, _, v| {
        set(&mut d.settings.stream.tuning.max_super_stream_partitions, value::limit(v))
    }),
    ("stream.max_uncompressed_sub_entry_batch_size", |d, _, v| {
        set(&mut d.settings.stream.tuning.max_uncompressed_sub_entry_batch_size, value::bytes(v))
    }),
];
