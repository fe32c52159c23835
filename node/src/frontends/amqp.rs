//! AMQP 0-9-1 and AMQP 1.0, which share their listeners: a connection's first bytes tell them apart. This module has
//! the keys of AMQP 1.0. The keys for listeners and for AMQP 0-9-1 are in `config::keys`, since they also affect other
//! protocols.

use std::sync::Arc;

use warren_amqp10::{ErrorScope, Mechanism};
use warren_net::AmqpDispatch;

use super::{Context, Frontend, ListenerKind};
use crate::config::inert::{InertKey, Why, any};
use crate::config::keys::{Key, key, set};
use crate::config::section::Section;
use crate::config::settings::{self, AMQP_PORT, Settings as NodeSettings};
use crate::config::value;
use crate::server::listeners::Service;

/// Room in a frame for the performative beside the largest message, in bytes.
const FRAME_OVERHEAD: u32 = 4096;

pub type Settings = warren_amqp10::Tuning;
/// No key depends on another.
pub type Draft = ();

pub const FRONTEND: Frontend = Frontend {
    sections: &[Section {
        plugin: "rabbitmq_amqp1_0",
        prefix: "amqp1_0",
        enables_plugin: false,
        renamed: &[],
        shapes: &[],
    }],
    topic: "AMQP 1.0",
    keys: KEYS,
    inert_keys: INERT_KEYS,
    protective_keys: &[("amqp1_0.default_user", &[])],
    address_keys: &[],
    protective_terms: &[],
    finish: |_, _, _, _| {},
    listeners: &[PLAIN, SECURE],
    start,
    listings: &[],
    protocol_terms: &[("AMQP 0-9-1", "{0,9,1}"), ("AMQP 1.0", "{1,0}")],
    metrics: warren_amqp10::metrics,
};

const PLAIN: ListenerKind = ListenerKind {
    protocol: "amqp",
    aliases: &["amqp091", "amqp0.9.1", "amqp0-9-1", "amqp0_9_1", "amqp09", "amqp10", "amqp1.0", "amqp1-0", "amqp1_0"],
    purpose: "AMQP 0-9-1 and AMQP 1.0",
    plugin: None,
    default_port: Some(AMQP_PORT),
    uses_ssl_options: false,
    key: "listeners.tcp.default",
    addresses: |settings| settings.listeners.amqp(),
    local: None,
};

const SECURE: ListenerKind = ListenerKind {
    protocol: "amqp/ssl",
    aliases: &["amqps"],
    purpose: "AMQP 0-9-1 and AMQP 1.0 over TLS",
    plugin: None,
    default_port: None,
    uses_ssl_options: true,
    key: "listeners.ssl.default",
    addresses: |settings| settings.listeners.ssl.clone(),
    local: None,
};

const KEYS: &[Key] = &[
    key("session_max_per_connection", "64", "sessions per connection")
        .parsed(|d, _, v| {
            set(&mut d.settings.frontends.amqp.max_sessions, value::integer(v, 1..=65_535).map(|n| n as u16))
        })
        .shown(|s| s.frontends.amqp.max_sessions.into()),
    key("link_max_per_session", "256", "links per session")
        .parsed(|d, _, v| {
            set(&mut d.settings.frontends.amqp.max_links, value::integer(v, 1..=u32::MAX.into()).map(|n| n as u32))
        })
        .shown(|s| s.frontends.amqp.max_links.into()),
    key("amqp10.max_link_credit", "4096", "what a publisher's credit can grow to, from 170")
        .parsed(|d, _, v| {
            set(
                &mut d.settings.frontends.amqp.max_link_credit,
                value::integer(v, 1..=i32::MAX as u64).map(|n| n as u32),
            )
        })
        .shown(|s| s.frontends.amqp.max_link_credit.into()),
    key("amqp10.max_incoming_window", "8192", "what a session's window can grow to, from 400 frames")
        .parsed(|d, _, v| {
            set(
                &mut d.settings.frontends.amqp.max_incoming_window,
                value::integer(v, 1..=i32::MAX as u64).map(|n| n as u32),
            )
        })
        .shown(|s| s.frontends.amqp.max_incoming_window.into()),
    key("amqp10.max_queue_credit", "2000", "how much of a consumer's credit its queue holds at a time")
        .parsed(|d, _, v| {
            set(
                &mut d.settings.frontends.amqp.max_queue_credit,
                value::integer(v, 1..=i32::MAX as u64).map(|n| n as u32),
            )
        })
        .shown(|s| s.frontends.amqp.max_queue_credit.into()),
    key(
        "amqp10.forced_close_condition",
        "amqp:connection:forced",
        "the error when an operator or a shutdown closes a connection",
    )
    .name(|s| &mut s.frontends.amqp.forced_close_condition)
    .shown_parsed(),
    key(
        "amqp10.unauthorized_scope",
        "session",
        "what a missing permission ends; with `link`, a management request gets 403",
    )
    .parsed(|d, _, v| {
        let scopes = [("session", ErrorScope::Session), ("link", ErrorScope::Link)];
        set(&mut d.settings.frontends.amqp.unauthorized_scope, value::word(v, &scopes))
    })
    .shown(|s| format!("{:?}", s.frontends.amqp.unauthorized_scope).to_lowercase().into()),
    key("amqp10.management_request_timeout", "8s", "after this a management request gets status 503")
        .duration(|s| &mut s.frontends.amqp.management_request_timeout)
        .shown_parsed(),
    key("amqp1_0.default_user", "", "the older name of `anonymous_login_user`").parsed(|d, _, v| {
        d.anonymous_user.get_or_insert_with(|| v.to_owned());
        Ok(())
    }),
];

const INERT_KEYS: &[InertKey] = &[("amqp10.**", any, Why::NotYet), ("amqp1_0.**", any, Why::NotYet)];

fn start(&Context { broker, settings, shared, plain }: &Context<'_>) -> Vec<Service> {
    let handler = AmqpDispatch {
        timeout: shared.handshake_timeout,
        amqp091: warren_amqp091::handler(Arc::clone(broker), shared.clone()),
        amqp10: Some(warren_amqp10::handler(Arc::clone(broker), amqp10_settings(settings, shared))),
    }
    .into_handler();
    [PLAIN, SECURE].map(|kind| kind.service(settings, plain.clone(), handler.clone())).into()
}

/// Combines the protocol's own keys with those that both versions of AMQP share.
pub(super) fn amqp10_settings(settings: &NodeSettings, shared: &warren_amqp091::Settings) -> warren_amqp10::Settings {
    let mechanisms = settings.auth.mechanisms.iter().filter_map(|mechanism| match mechanism {
        settings::Mechanism::Plain => Some(Mechanism::Plain),
        settings::Mechanism::AmqPlain => None,
        settings::Mechanism::Anonymous => {
            settings.auth.anonymous.clone().map(|(user, password)| Mechanism::Anonymous { user, password })
        }
        settings::Mechanism::External => Some(Mechanism::External(shared.login_from)),
    });
    warren_amqp10::Settings {
        max_frame_size: match shared.tuning.frame_max {
            0 => shared.max_message_size as u32 + FRAME_OVERHEAD,
            size => size,
        },
        heartbeat: shared.tuning.heartbeat,
        handshake_timeout: shared.handshake_timeout,
        initial_frame_max: shared.initial_frame_max,
        max_message_size: shared.max_message_size as usize,
        max_connections: shared.max_connections,
        channel_max_per_node: shared.channel_max_per_node,
        auth_failure_delay: shared.auth_failure_delay,
        mechanisms: mechanisms.collect(),
        server_properties: shared.server_properties.clone(),
        cluster_name: shared.cluster_name.clone(),
        default_vhost: settings.defaults.vhost.clone(),
        tuning: settings.frontends.amqp.clone(),
    }
}
