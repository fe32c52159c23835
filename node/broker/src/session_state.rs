//! The windows and links of an AMQP 1.0 session, as listings show them.
//!
//! A session renews this at each of its ticks, so the links' texts are shared and not copied.

#![allow(missing_docs, reason = "fields have the standard's names and meanings")]

use std::sync::Arc;

use serde::Serialize;
use serde_json::Value;

#[derive(Debug, Clone, Default, Serialize)]
pub struct SessionState {
    pub channel_number: u16,
    pub handle_max: u32,
    pub next_incoming_id: u32,
    pub incoming_window: u32,
    pub next_outgoing_id: u32,
    pub remote_incoming_window: u32,
    pub remote_outgoing_window: u32,
    pub outgoing_unsettled_deliveries: usize,
    pub incoming_links: Vec<IncomingLink>,
    pub outgoing_links: Vec<OutgoingLink>,
}

#[derive(Debug, Clone, Serialize)]
pub struct IncomingLink {
    pub handle: u32,
    pub link_name: Arc<str>,
    pub target_address: Option<Arc<str>>,
    pub snd_settle_mode: &'static str,
    pub max_message_size: u64,
    pub delivery_count: u32,
    pub credit: u32,
    pub unconfirmed_messages: u32,
}

#[derive(Debug, Clone, Serialize)]
pub struct OutgoingLink {
    pub handle: u32,
    pub link_name: Arc<str>,
    pub source_address: Option<Arc<str>>,
    pub queue_name: Option<Arc<str>>,
    pub send_settled: bool,
    pub max_message_size: Option<u64>,
    pub filter: Vec<LinkFilter>,
    pub delivery_count: u32,
    pub credit: u32,
    /// Whether the link is paused until it settles deliveries that timed out.
    pub consumer_timeout: bool,
}

/// An entry of a source's filter set that is in force.
#[derive(Debug, Clone, Serialize)]
pub struct LinkFilter {
    pub name: String,
    pub descriptor: String,
    pub value: Value,
}
