//! The HTTP API, the web UI, health, metrics and logs.

mod audit;
mod health;
pub mod http_api;
mod monitoring;
mod web_ui;
