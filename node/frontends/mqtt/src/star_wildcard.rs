//! The level `*` in a filter. It is ordinary text in MQTT, and a wildcard in RabbitMQ.
//!
//! Subscriptions are stored as the client wrote them, and their bindings route `*` like `+` in any case. So
//! `mqtt.star_is_wildcard` applies when a message is matched, and holds for sessions from before it was changed.

use std::borrow::Cow;

use crate::filter::Filter;
use crate::service::Mqtt;
use crate::settings::Settings;

fn has_star_level(pattern: &str) -> bool {
    pattern.split('.').any(|level| level == "*")
}

impl Settings {
    /// Whether a filter such as `a.*.c` is meant as a binding key, and so keeps dots as separators.
    pub(crate) fn is_binding_key(&self, filter: &Filter) -> bool {
        self.star_is_wildcard && filter.dotted().is_some() && has_star_level(&filter.pattern)
    }

    /// A subscription's pattern with only the wildcards of MQTT.
    pub(crate) fn standard_pattern<'a>(&self, pattern: &'a str) -> Cow<'a, str> {
        if !self.star_is_wildcard || !has_star_level(pattern) {
            return pattern.into();
        }
        let levels: Vec<&str> = pattern.split('.').map(|level| if level == "*" { "+" } else { level }).collect();
        levels.join(".").into()
    }
}

impl Mqtt {
    /// Logs a hint if a new subscription would match more topics in RabbitMQ.
    pub(crate) fn warn_of_literal_star(&self, client_id: &str, filter: &str, pattern: &str) {
        if !self.settings.star_is_wildcard && has_star_level(pattern) && self.warnings.literal_star.is_due() {
            tracing::warn!(
                client_id,
                filter,
                "* in an MQTT filter matches only itself; use +, or set mqtt.star_is_wildcard = true"
            );
        }
    }
}
