//! The label under which a link appears in listings.

use std::sync::Arc;

use warren_proto::amqp10::{Attach, Decode, Role, Source, Target};

/// Bytes that are kept of a name or an address. A client may send a frame's worth.
const MAX_LENGTH: usize = 512;

pub struct Label {
    pub name: Arc<str>,
    pub address: Option<Arc<str>>,
}

impl Label {
    pub fn of(attach: &Attach<'_>) -> Self {
        let address = match attach.role {
            Role::Sender => Target::decode(attach.target).ok().and_then(|target| target.address),
            Role::Receiver => Source::decode(attach.source).ok().and_then(|source| source.address),
        };
        let kept = |text: &str| Arc::from(&text[..text.floor_char_boundary(MAX_LENGTH)]);
        Label { name: kept(attach.name), address: address.map(kept) }
    }
}
