//! Receipts that wait for confirms. A receipt also stands for those before it, so none overtakes another.

use std::collections::VecDeque;

use warren_broker::session::confirms::{Resolved, Token};

use crate::fault::Fault;

/// Memory of waiting receipts at which the client's frames wait too.
const MAX_BYTES: usize = 1 << 20;

#[derive(Default)]
pub struct Receipts {
    /// Each id with the last publish that it waits for.
    waiting: VecDeque<(Token, Vec<u8>)>,
    bytes: usize,
    last_token: Token,
    /// All publishes up to this one have an outcome.
    resolved: Token,
}

fn size(id: &[u8]) -> usize {
    size_of::<(Token, Vec<u8>)>() + id.len()
}

impl Receipts {
    /// Numbers a publish that all later receipts wait for.
    pub fn next_token(&mut self) -> Token {
        self.last_token += 1;
        self.last_token
    }

    pub fn push(&mut self, id: &[u8]) {
        self.bytes += size(id);
        self.waiting.push_back((self.last_token, id.to_vec()));
    }

    /// Takes outcomes. A rejection withdraws all receipts from its own on, and must end the connection.
    pub fn resolve(&mut self, outcomes: &Resolved) -> Result<(), Fault> {
        self.resolved = outcomes.oldest_unresolved.map_or(self.last_token, |oldest| oldest - 1);
        let Some(rejected) = outcomes.nacks.first() else { return Ok(()) };
        let first = self.waiting.partition_point(|(token, _)| token < rejected);
        Err(Fault::Rejected { receipt: self.waiting.drain(first..).next().map(|(_, id)| id) })
    }

    /// The next receipt that may be sent.
    pub fn pop(&mut self) -> Option<Vec<u8>> {
        let (_, id) = self.waiting.pop_front_if(|(token, _)| *token <= self.resolved)?;
        self.bytes -= size(&id);
        Some(id)
    }

    /// Whether every numbered publish has its outcome.
    pub fn is_resolved(&self) -> bool {
        self.resolved == self.last_token
    }

    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    pub fn is_full(&self) -> bool {
        self.bytes >= MAX_BYTES
    }

    pub fn shrink(&mut self) {
        self.waiting.shrink_to_fit();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_receipt_overtakes_an_unconfirmed_or_rejected_message() {
        let mut receipts = Receipts::default();
        for id in [b"a", b"b", b"c"] {
            receipts.next_token();
            receipts.push(id);
        }
        receipts.resolve(&Resolved { acks: vec![3], oldest_unresolved: Some(1), ..Resolved::default() }).unwrap();
        assert_eq!(receipts.pop(), None);
        let outcome = receipts.resolve(&Resolved { acks: vec![1], nacks: vec![2], ..Resolved::default() });
        assert!(matches!(outcome, Err(Fault::Rejected { receipt: Some(id) }) if id == b"b"));
        assert_eq!([receipts.pop(), receipts.pop()], [Some(b"a".to_vec()), None]);
    }
}
