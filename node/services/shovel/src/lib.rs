//! Shovels and federation: clients inside the broker that move messages between brokers.
//!
//! Each node's [`Service`] derives *jobs* from parameters, policies and its [`Settings`], and runs a worker for those
//! that are placed on it. A worker connects two *ends*, each remote or inside this node, with a *pump*, which
//! acknowledges a message at the source once the destination has confirmed it. [`control`] lists and restarts workers
//! across the cluster.
//!
//! Start at [`Service::start`]. A *shovel* moves the messages of one source to one destination. A *federation link*
//! brings messages from an upstream broker's exchange or queue to its counterpart here.

mod author;
mod claimant;
pub mod control;
mod credentials;
mod end;
mod error;
mod federation;
mod fields;
mod former;
mod job;
mod lease;
mod placement;
mod problem;
mod pump;
mod rebinding;
mod refusals;
mod rejected;
mod rewrite;
mod rpc;
mod service;
mod settings;
mod sharing;
mod shovel;
mod shutdown;
mod status;
mod termini;
mod tls;
mod unroutable;
mod worker;

pub use credentials::{hide_credentials, restore_local_uris};
pub use job::Kind;
pub use problem::InvalidDefinition;
pub use rpc::{COMMAND, serve};
pub use service::{REMOTE_LINKS_OFF, Service};
pub use settings::{Settings, StaticShovelError};
pub use shutdown::Shutdown;
pub use status::Status;
pub use termini::{ShovelUse, shovels_using};
pub use tls::TlsDefaults;
