//! One binary, many names: `warren ctl ...`, or `rabbitmqctl ...` through a symbolic link.

/// A group of commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tool {
    /// All commands with a unique name.
    Ctl,
    /// Health checks and inspection.
    Diagnostics,
    /// Built-in features under the names of plugins.
    Plugins,
    /// Quorum queues.
    Queues,
    /// A warm standby.
    Standby,
    /// Streams.
    Streams,
    /// Maintenance, and upgrades one node after the other.
    Upgrade,
}

impl Tool {
    /// Every tool, with `ctl` first.
    pub const ALL: [Tool; 7] =
        [Tool::Ctl, Tool::Diagnostics, Tool::Plugins, Tool::Queues, Tool::Standby, Tool::Streams, Tool::Upgrade];

    /// The tool behind a subcommand of `warren`.
    pub fn from_subcommand(word: &str) -> Option<Self> {
        match word {
            "ctl" => Some(Tool::Ctl),
            "diagnostics" => Some(Tool::Diagnostics),
            "plugins" => Some(Tool::Plugins),
            "queues" => Some(Tool::Queues),
            "standby" => Some(Tool::Standby),
            "streams" => Some(Tool::Streams),
            "upgrade" => Some(Tool::Upgrade),
            _ => None,
        }
    }

    /// Its subcommand of `warren`.
    pub fn subcommand(self) -> &'static str {
        match self {
            Tool::Ctl => "ctl",
            Tool::Diagnostics => "diagnostics",
            Tool::Plugins => "plugins",
            Tool::Queues => "queues",
            Tool::Standby => "standby",
            Tool::Streams => "streams",
            Tool::Upgrade => "upgrade",
        }
    }

    /// The tool that a program of this name is.
    pub fn from_program(name: &str) -> Option<Self> {
        match name {
            "rabbitmqctl" => Some(Tool::Ctl),
            "rabbitmq-diagnostics" => Some(Tool::Diagnostics),
            "rabbitmq-plugins" => Some(Tool::Plugins),
            "rabbitmq-queues" => Some(Tool::Queues),
            "rabbitmq-streams" => Some(Tool::Streams),
            "rabbitmq-upgrade" => Some(Tool::Upgrade),
            _ => None,
        }
    }
}
