//! Everything of Warren's that crosses a wire or reaches a disk, as pure codecs: no sockets, no clock, no runtime.
//!
//! This stores a message that was published with AMQP 0-9-1, and reads it back:
//!
//! ```
//! use bytes::{Bytes, BytesMut};
//! use warren_proto::amqp091::Properties;
//! use warren_proto::message::Message;
//!
//! let mut properties = BytesMut::new();
//! Properties { priority: Some(7), ..Properties::persistent() }.encode(&mut properties);
//! let published = Message::new(&mut BytesMut::new(), "orders", b"eu.new", &properties, Bytes::from("hello"));
//!
//! let mut stored = BytesMut::new();
//! published.encode(&mut stored);
//!
//! let message = Message::parse(stored.freeze())?;
//! assert_eq!(message.routing_key_str(), "eu.new");
//! assert_eq!(message.priority(), Some(7));
//! assert_eq!(message.body(), "hello");
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! Start at [`message::Message`], the container that a queue stores: it keeps a message in the form in which it was
//! published, so that it is converted only for a consumer of another protocol.
//!
//! | module | what it encodes |
//! |---|---|
//! | [`amqp091`], [`amqp10`], [`mqtt`], [`stomp`], [`stream`] | the frames or packets of each client protocol |
//! | [`message`], [`table`] | stored messages, and the field tables of arguments and headers |
//! | [`path`] | names in addresses and URIs |
//! | [`batch`] | the commands in one Raft log entry |
//! | [`ids`] | the identities of nodes, groups, members and sessions |
//! | [`peer`], [`test_service`] | the gRPC messages between nodes, and those of the consistency tests |

pub mod amqp091;
pub mod amqp10;
pub mod batch;
pub mod egress;
pub mod ids;
pub mod message;
pub mod mqtt;
pub mod path;
pub mod peer;
pub mod stomp;
pub mod stream;
pub mod table;
mod table_text;
pub mod test_service;
