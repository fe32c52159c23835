//! The content of a delivery, which stays on disk until its receiver has room for it.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use warren_proto::ids::{GroupId, Reference};
use warren_proto::message::Message;
use warren_queues::quorum::Annotations;
use warren_raft::log_store::StoreError;
use warren_raft::machine::EntryReader;

use super::protocol::Delivery;

/// A stored message container, in memory or still in the log.
#[derive(Debug, Clone)]
pub enum Body {
    /// The bytes.
    Here(Bytes),
    /// To be read from this node's log, and given the annotations of `modified` outcomes.
    InLog(Reference, Option<Annotations>),
    /// To be read from a queue of this node, at this position.
    InStore(Arc<dyn BodySource>, u64),
    /// It is no longer stored: the message was settled meanwhile.
    Gone,
    /// This node cannot read the body. The session has to ask the queue's leader for the message again.
    Unreadable,
}

/// A queue that keeps its messages outside the Raft log.
pub trait BodySource: std::fmt::Debug + Send + Sync {
    /// Replaces each [`Body::InStore`] by its content. Blocks on disk reads.
    fn load(self: Arc<Self>, bodies: &mut [&mut Body]);
}

/// Fetches the bodies that a delivery left in the log. Blocks on disk reads.
pub fn load_bodies(group: GroupId, messages: &mut [Delivery], entries: &Arc<dyn EntryReader>) {
    let mut bodies: Vec<&mut Body> = messages.iter_mut().map(|m| &mut m.body).collect();
    load(group, &mut bodies, entries);
}

pub(crate) fn load(group: GroupId, bodies: &mut [&mut Body], entries: &Arc<dyn EntryReader>) {
    let source = bodies.iter().find_map(|body| if let Body::InStore(source, _) = body { Some(source) } else { None });
    if let Some(source) = source.cloned() {
        return source.load(bodies);
    }

    let references: Vec<Reference> = bodies.iter().flat_map(|body| body.commands()).collect();
    if references.is_empty() {
        return;
    }
    let mut commands = match entries.read_commands(group, &references) {
        Ok(commands) => commands.into_iter(),
        Err(error) => {
            // Do not log corruption here. The log's repair reports it once, whereas readers retry until the repair is
            // done.
            if !matches!(error.0, StoreError::Corrupt(_)) {
                tracing::error!(%group, %error, "failed to read message bodies");
            }
            bodies.iter_mut().filter(|body| body.in_log().is_some()).for_each(|body| **body = Body::Unreadable);
            return;
        }
    };

    for body in bodies.iter_mut().filter(|body| body.in_log().is_some()) {
        body.load_from(|_| commands.next().flatten());
    }
}

fn annotated(container: Bytes, annotations: &BTreeMap<Bytes, Bytes>) -> Bytes {
    let Ok(message) = Message::parse(container.clone()) else { return container };
    let message = message.modified(annotations.iter().map(|(name, value)| (&name[..], &value[..])));
    [&message.head()[..], message.body()].concat().into()
}

impl Body {
    /// The commands that a [`Body::InLog`] is read from: the publish, and then those with its annotations.
    fn commands(&self) -> impl Iterator<Item = Reference> {
        let annotations = if let Body::InLog(_, annotations) = self { annotations.as_ref() } else { None };
        self.in_log().into_iter().chain(annotations.into_iter().flat_map(Annotations::commands).map(|(at, _)| at))
    }

    /// Whether this is a [`Body::InLog`] that needs more than the command that published it.
    pub(crate) fn has_annotations_in_log(&self) -> bool {
        matches!(self, Body::InLog(_, Some(annotations)) if annotations.is_in_log())
    }

    /// Replaces a [`Body::InLog`] with its annotated message. `read` is called once for each command that the body
    /// needs, in their order. If a command is missing, the body becomes [`Body::Gone`].
    #[inline]
    pub fn load_from(&mut self, mut read: impl FnMut(Reference) -> Option<Bytes>) {
        let Body::InLog(reference, annotations) = &*self else { return };
        let message = read(*reference).as_ref().and_then(warren_queues::quorum::stored_message);
        *self = match (message, annotations.as_ref().map(|annotations| annotations.values(read))) {
            (Some(message), None) => Body::Here(message.into_container()),
            (Some(message), Some(Some(values))) => Body::Here(annotated(message.into_container(), &values)),
            (None, _) | (_, Some(None)) => Body::Gone,
        };
    }

    /// The bytes that the body occupies in memory.
    pub fn len(&self) -> usize {
        match self {
            Body::Here(container) => container.len(),
            Body::InLog(..) | Body::InStore(..) | Body::Gone | Body::Unreadable => 0,
        }
    }

    /// Whether the body occupies no memory.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Whether it has yet to be read from storage.
    pub fn needs_read(&self) -> bool {
        matches!(self, Body::InLog(..) | Body::InStore(..))
    }

    /// The body's position in the log, if it has yet to be read from there.
    pub fn in_log(&self) -> Option<Reference> {
        match self {
            Body::InLog(reference, _) => Some(*reference),
            Body::Here(_) | Body::InStore(..) | Body::Gone | Body::Unreadable => None,
        }
    }
}
