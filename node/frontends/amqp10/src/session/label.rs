//! What listings call a link.

use warren_proto::amqp10::{Attach, Decode, Role, Source, Target};

/// Bytes that are kept of a name or an address. A client may send a frame's worth.
const MAX_LENGTH: usize = 512;

pub struct Label {
    pub name: String,
    pub address: Option<String>,
}

impl Label {
    pub fn of(attach: &Attach<'_>) -> Self {
        let address = match attach.role {
            Role::Sender => Target::decode(attach.target).ok().and_then(|target| target.address),
            Role::Receiver => Source::decode(attach.source).ok().and_then(|source| source.address),
        };
        let kept = |text: &str| text[..text.floor_char_boundary(MAX_LENGTH)].to_owned();
        Label { name: kept(attach.name), address: address.map(kept) }
    }
}
