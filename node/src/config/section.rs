//! A frontend's part of the configuration, under the names that RabbitMQ gives it.

use super::erlang::Shape;

/// The keys of one plugin.
#[derive(Debug)]
pub struct Section {
    /// The plugin's name in `enabled_plugins`, which is also its application in Erlang terms.
    pub plugin: &'static str,
    /// The first part of its keys.
    pub prefix: &'static str,
    /// Whether one of these keys enables the plugin on a node without a list of plugins.
    pub enables_plugin: bool,
    /// Erlang settings whose key has another name: the path within the application, and the key.
    pub renamed: &'static [(&'static str, &'static str)],
    /// Keys whose Erlang term is not a single value, a list of them or a property list.
    pub shapes: &'static [(&'static str, Shape)],
}
