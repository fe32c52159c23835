//! The HTTP API and the web UI.
//!
//! The API is one table of [`Route`]s. Dispatch, authorisation by [`Role`] and virtual host, and the OpenAPI document
//! all come from that table, so a route cannot miss any of them. A handler takes a [`Call`], asks `warren_management`
//! or the broker, and returns JSON in RabbitMQ's shapes. Other crates pass their own routes to [`handler`].

mod api;
mod audit;
mod auth;
mod body;
mod browser;
mod call;
mod cookie;
mod error;
mod isolation;
mod listing;
mod openapi;
mod rabbitmqadmin;
mod rates;
mod reply;
mod revocable;
mod route;
mod serve;
mod settings;
mod sign_in;
mod turns;
mod ui;
#[cfg(test)]
mod ui_settings;
mod v1;
mod v2;

pub use api::handler;
pub use body::Json;
pub use call::Call;
pub use error::{ApiError, Result};
pub use reply::{created, no_content, ok};
pub use route::{Audit, Role, Route};
pub use serve::{ALPN, Peer, ServeOptions, serve};
pub use settings::Settings;
