//! Client connections, their logins, and the listeners that accept them.

pub mod connections;
pub mod listener_health;
pub mod logins;
pub mod sessions;
