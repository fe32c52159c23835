//! `warren plugins`.

use super::{Command, Kind, Own, Tool, command};
use crate::cli::plugins::Action;

const fn plugins(name: &'static str, action: Action, parameters: &'static [&'static str]) -> Command {
    command(name, parameters, "", Kind::Own(Own::Plugins(action)))
        .of(&[Tool::Plugins])
        .options(&["online", "offline"])
        .within(60)
}

pub const COMMANDS: &[Command] = &[
    plugins("list", Action::List, &["pattern?"])
        .options(&["enabled", "implicitly-enabled", "minimal", "verbose"])
        .about("Lists plugins and their state")
        .example("mqtt --verbose"),
    plugins("enable", Action::Enable, &["plugin*"])
        .options(&["online", "offline", "all"])
        .about("Enables plugins and their dependencies")
        .example("rabbitmq_mqtt"),
    plugins("disable", Action::Disable, &["plugin*"])
        .options(&["online", "offline", "all"])
        .about("Disables plugins and those that depend on them")
        .example("rabbitmq_mqtt"),
    plugins("set", Action::Set, &["plugin*"])
        .about("Enables these plugins and disables the rest")
        .example("rabbitmq_management rabbitmq_mqtt"),
    plugins("is_enabled", Action::IsEnabled, &["plugin*"])
        .about("Fails unless all these plugins are enabled")
        .example("rabbitmq_mqtt"),
    plugins("directories", Action::Directories, &[]).about("Shows the path of the `enabled_plugins` file"),
];
