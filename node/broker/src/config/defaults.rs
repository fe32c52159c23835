//! What a new cluster and a new virtual host begin with.

use super::vhost_defaults::VhostDefaults;

/// The password of the default user unless the operator chooses one. Everybody knows it.
pub const DEFAULT_PASSWORD: &str = "guest";

/// The user and the virtual host that the first boot of a cluster creates.
#[derive(Debug, Clone)]
pub struct Defaults {
    /// The user's name.
    pub user: String,
    /// The user's password.
    pub pass: String,
    /// The user's tags.
    pub tags: Vec<String>,
    /// The virtual host, which also has the log exchange.
    pub vhost: String,
    /// The user's permissions there: configure, write, read.
    pub permissions: [String; 3],
    /// What every new virtual host gets.
    pub new_vhosts: VhostDefaults,
}

impl Default for Defaults {
    fn default() -> Self {
        Defaults {
            user: "guest".to_owned(),
            pass: DEFAULT_PASSWORD.to_owned(),
            tags: vec!["administrator".to_owned()],
            vhost: "/".to_owned(),
            permissions: [".*"; 3].map(str::to_owned),
            new_vhosts: VhostDefaults::default(),
        }
    }
}
