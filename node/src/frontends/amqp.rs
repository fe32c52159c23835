//! The settings of the AMQP 1.0 frontend.

use warren_amqp10::Mechanism;

use crate::config::settings::{self, Settings};

/// Room in a frame for the performative beside the largest message, in bytes.
const FRAME_OVERHEAD: u32 = 4096;

/// Combines the protocol's own keys with those that both versions of AMQP share.
pub fn frontend_settings(settings: &Settings, shared: &warren_amqp091::Settings) -> warren_amqp10::Settings {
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
        tuning: settings.amqp10.clone(),
    }
}
