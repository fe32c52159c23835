//! The protocols that clients speak. Each module describes one as a [`Frontend`], and the rest of the binary reads
//! [`ALL`]: the configuration, the listeners, health checks, listings, metrics and `local-cluster`.
//!
//! A module has a `FRONTEND`, the type `Settings` for what its keys come to, and the type `Draft` for what they collect
//! until all lines are read.

mod amqp;
mod description;
mod endpoints;
mod mqtt;
mod protocol_listeners;
mod stomp;
mod stream;
mod web_amqp;

pub use description::{ConnectionListing, Context, Frontend, ListenerKind, LocalListener};

use crate::config::section::Section;

/// Makes the list of descriptions, and the two structs with a field for each frontend. The fields are private, so
/// only the frontends' own modules read them.
macro_rules! frontends {
    ($($name:ident),*) => {
        /// Every frontend, in the order in which their listeners are opened and listed.
        pub const ALL: &[&Frontend] = &[$(&$name::FRONTEND),*];

        /// The settings of every frontend.
        #[derive(Clone, Debug, Default)]
        pub struct Settings {
            $($name: $name::Settings,)*
        }

        /// What the keys of every frontend have collected.
        #[derive(Debug, Default)]
        #[allow(dead_code, reason = "a frontend may have nothing to collect")]
        pub struct Drafts {
            $($name: $name::Draft,)*
        }
    };
}

frontends!(amqp, mqtt, stream, stomp, web_amqp);

/// The rows of one table, from all frontends.
pub fn rows<T: 'static>(table: fn(&Frontend) -> &'static [T]) -> impl Iterator<Item = &'static T> {
    ALL.iter().flat_map(move |frontend| table(frontend))
}

/// The plugins of all frontends, with their keys.
pub fn sections() -> impl Iterator<Item = &'static Section> {
    rows(|frontend| frontend.sections)
}

/// The kinds of listeners of all frontends.
pub fn listeners() -> impl Iterator<Item = &'static ListenerKind> {
    rows(|frontend| frontend.listeners)
}

/// The commands that list one protocol's connections.
pub fn listings() -> impl Iterator<Item = &'static ConnectionListing> {
    rows(|frontend| frontend.listings)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use warren_broker::plugins::Plugins;

    use super::*;

    #[test]
    fn every_plugin_of_a_frontend_can_be_enabled() {
        let of_listeners = listeners().filter_map(|kind| kind.plugin);
        for plugin in sections().map(|section| section.plugin).chain(of_listeners) {
            assert!(Plugins::ALL.contains(plugin), "add {plugin} to the catalogue of plugins");
        }
    }

    #[test]
    fn no_two_listeners_share_a_name_or_a_default_port() {
        let mut names = BTreeSet::new();
        let mut ports = BTreeSet::new();
        for kind in listeners() {
            assert!(kind.aliases.iter().chain([&kind.protocol]).all(|name| names.insert(*name)), "{}", kind.protocol);
            assert!(kind.default_port.is_none_or(|port| ports.insert(port)), "{}", kind.protocol);
        }
    }

    #[test]
    fn a_connection_belongs_to_one_listing_at_most() {
        for listing in listings() {
            assert_eq!(listings().filter(|other| listing.protocol.starts_with(other.protocol)).count(), 1);
        }
    }
}
