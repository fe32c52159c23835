//! Whether a queue is sealed for a conditional deletion: a part of its record.

use prost::Message;
use warren_proto::ids::Reference;

use super::{Queue, layout};
use crate::machine::Write;
use crate::tree::{Comparison, Component, Condition, Guard, Op, Pattern, Step};

/// The number of [`Field::is_sealed`] among the fields of a queue.
const TAG: u32 = 33;

#[derive(Clone, PartialEq, Message)]
struct Field {
    #[prost(bool, tag = "33")]
    is_sealed: bool,
}

impl Queue {
    /// Whether publishes and new consumers have to wait, because the queue will be deleted if it is empty.
    pub fn is_sealed(&self) -> bool {
        self.unknown.read::<Field>().is_sealed
    }

    /// The record with or without its seal.
    pub fn with_seal(&self, is_sealed: bool) -> Queue {
        Queue { unknown: self.unknown.replacing(TAG, &Field { is_sealed }), ..self.clone() }
    }

    /// Deletes a holding queue's exchange, and so the queue, if the queue's record has not changed since it was read.
    pub fn delete_exchange_if_unchanged(&self, exchange: &str, mod_revision: Reference) -> Write {
        let is_unchanged =
            Guard::Test(layout::queue(&self.vhost, &self.name), Condition::ModRevision(Comparison::Eq, mod_revision));
        Op::If(is_unchanged, vec![Op::Delete(layout::exchange(&self.vhost, exchange).into())], Vec::new()).into()
    }

    /// Deletes the queue and the bindings to it, if its record has not changed since it was read. To delete nothing is
    /// no error.
    pub fn delete_if_unchanged(&self, mod_revision: Reference) -> Write {
        let target = Condition::All(vec![
            Condition::Is(Component::name(&*self.name)),
            Condition::ModRevision(Comparison::Eq, mod_revision),
        ]);
        Op::Delete(Pattern::from(layout::queues(&self.vhost)).join([Step::Where(target)])).into()
    }
}
