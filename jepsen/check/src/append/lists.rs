//! What the reads of lists tell, and what they must not tell.

use std::collections::{BTreeMap, BTreeSet};

use super::graph::{Edge, Graph};
use super::{Part, Txn, tail};
use crate::outcome::CheckResult;
use crate::record::Kind;

/// The order of each list, from its longest read, and who added what.
pub(super) struct Lists<'a> {
    orders: BTreeMap<&'a str, Vec<u64>>,
    writers: BTreeMap<(&'a str, u64), usize>,
    seen: BTreeSet<usize>,
}

impl<'a> Lists<'a> {
    /// Of all transactions; what is wrong with single reads is told.
    pub fn of(txns: &[Txn<'a>], outcome: &mut CheckResult) -> Self {
        let writers = writers(txns, outcome);
        let mut orders: BTreeMap<&'a str, Vec<u64>> = BTreeMap::new();
        for txn in txns.iter().filter(|txn| txn.span.is_ok()) {
            for (key, found) in reads(txn) {
                outcome.add("reads", 1);
                let order = orders.entry(key).or_default();
                if found.len() > order.len() {
                    order.clone_from(found);
                }
            }
        }
        let mut lists = Lists { orders, writers, seen: BTreeSet::new() };
        for (key, order) in &lists.orders {
            lists.seen.extend(order.iter().filter_map(|value| lists.writers.get(&(*key, *value))));
        }
        for txn in txns.iter().filter(|txn| txn.span.is_ok()) {
            internal(txn, outcome);
            reads(txn).for_each(|(key, found)| lists.one_read(txns, txn, key, found, outcome));
        }
        lists.dirty_updates(txns, outcome);
        lists
    }

    /// Whether something that a transaction added was read: it happened, whatever its client knows.
    pub fn was_seen(&self, txn: usize) -> bool {
        self.seen.contains(&txn)
    }

    fn one_read(&self, txns: &[Txn<'a>], txn: &Txn<'a>, key: &'a str, found: &[u64], outcome: &mut CheckResult) {
        let mut wrong = |name: &str, what: String| {
            outcome.add(name, 1);
            outcome.wrong(format!("{name}: {what}"), txn.at());
        };
        let mut once = BTreeSet::new();
        for value in found {
            if !once.insert(value) {
                wrong("duplicates", format!("{key} has {value} twice: {}", tail(found)));
            }
            match self.writers.get(&(key, *value)) {
                None => wrong("unexpected", format!("{key} has {value}, which nobody added")),
                Some(writer) if txns[*writer].span.kind() == Kind::Fail => {
                    wrong("G1a", format!("{key} has {value}, of a transaction that failed"));
                }
                Some(_) => {}
            }
        }
        if let Some(last) = found.last()
            && let Some(writer) = self.writers.get(&(key, *last)).map(|writer| &txns[*writer])
            && writer.span.begin() != txn.span.begin()
            && writer.appends(key).last() != Some(last)
        {
            wrong("G1b", format!("{key} ends with {last}, behind which its transaction added more"));
        }
        let order = self.orders.get(key).map_or(&[][..], Vec::as_slice);
        if order.get(..found.len()) != Some(found) {
            let a = tail(found);
            let b = tail(order);
            wrong("incompatible-order", format!("{key} was read as {a} and as {b}, neither of which begins the other"));
        }
    }

    /// What a failed transaction added must not have something behind it that counts.
    fn dirty_updates(&self, txns: &[Txn<'a>], outcome: &mut CheckResult) {
        for (key, order) in &self.orders {
            let kind = |value: &u64| self.writers.get(&(*key, *value)).map(|writer| txns[*writer].span.kind());
            let Some(failed) = order.iter().position(|value| kind(value) == Some(Kind::Fail)) else { continue };
            if let Some(after) = order[failed..].iter().find(|value| kind(value) == Some(Kind::Ok)) {
                outcome.add("dirty-update", 1);
                outcome.wrong(format!("dirty-update: {key} has {after} behind {}, which failed", order[failed]), None);
            }
        }
    }

    /// Adds what follows from the orders.
    pub fn edges(&self, txns: &[Txn<'a>], graph: &mut Graph) {
        let missing = self.missing(txns);
        for (key, order) in &self.orders {
            let known: Vec<usize> =
                order.iter().filter_map(|value| self.writers.get(&(*key, *value)).copied()).collect();
            for pair in known.windows(2) {
                graph.add(pair[0], pair[1], Edge::Ww);
            }
            let unread = missing.get(key).map_or(&[][..], Vec::as_slice);
            for later in unread {
                known.last().iter().for_each(|last| graph.add(**last, *later, Edge::Ww));
            }
        }
        for (at, txn) in txns.iter().enumerate().filter(|(_, txn)| txn.span.is_ok()) {
            for (key, found) in external_reads(txn) {
                self.edges_of_read(at, key, found, missing.get(key).map_or(&[][..], Vec::as_slice), graph);
            }
        }
    }

    fn edges_of_read(&self, at: usize, key: &'a str, found: &[u64], unread: &[usize], graph: &mut Graph) {
        let writer = |value: &u64| self.writers.get(&(key, *value)).copied();
        if let Some(writer) = found.last().and_then(writer) {
            graph.add(writer, at, Edge::Wr);
        }
        let order = self.orders.get(key).map_or(&[][..], Vec::as_slice);
        if order.get(..found.len()) != Some(found) {
            return;
        }
        match order.get(found.len()) {
            Some(next) => writer(next).iter().for_each(|next| graph.add(at, *next, Edge::Rw)),
            None => unread.iter().for_each(|later| graph.add(at, *later, Edge::Rw)),
        }
    }

    /// Transactions that happened and whose additions no read shows: they come behind everything that was read.
    fn missing(&self, txns: &[Txn<'a>]) -> BTreeMap<&'a str, Vec<usize>> {
        let mut missing: BTreeMap<&'a str, Vec<usize>> = BTreeMap::new();
        for ((key, value), writer) in &self.writers {
            let read = self.orders.get(key).is_some_and(|order| order.contains(value));
            if txns[*writer].span.is_ok() && !read {
                missing.entry(key).or_default().push(*writer);
            }
        }
        missing
    }
}

fn writers<'a>(txns: &[Txn<'a>], outcome: &mut CheckResult) -> BTreeMap<(&'a str, u64), usize> {
    let mut writers = BTreeMap::new();
    for (at, txn) in txns.iter().enumerate() {
        for part in &txn.parts {
            if let Part::Append { key, value } = part
                && writers.insert((*key, *value), at).is_some()
            {
                outcome.unsure(format!("{value} was added to {key} by two transactions: nothing follows from it"));
            }
        }
    }
    writers
}

fn reads<'t, 'a>(txn: &'t Txn<'a>) -> impl Iterator<Item = (&'a str, &'t Vec<u64>)> {
    txn.parts.iter().filter_map(|part| match part {
        Part::Read { key, found: Some(found) } => Some((*key, found)),
        _ => None,
    })
}

/// The first read of each list, before the transaction added to it: what others made of the list.
fn external_reads<'t, 'a>(txn: &'t Txn<'a>) -> Vec<(&'a str, &'t [u64])> {
    let mut touched: BTreeMap<&str, usize> = BTreeMap::new();
    let mut seen = BTreeSet::new();
    let mut external = Vec::new();
    for part in &txn.parts {
        match part {
            Part::Append { key, .. } => *touched.entry(key).or_default() += 1,
            Part::Read { key, found: Some(found) } => {
                let own = touched.get(key).copied().unwrap_or(0);
                if seen.insert(*key) && found.len() >= own {
                    external.push((*key, &found[..found.len() - own]));
                }
            }
            Part::Read { .. } => {}
        }
    }
    external
}

/// A transaction sees what it read and added itself.
fn internal(txn: &Txn<'_>, outcome: &mut CheckResult) {
    let mut known: BTreeMap<&str, Vec<u64>> = BTreeMap::new();
    let mut added: BTreeMap<&str, Vec<u64>> = BTreeMap::new();
    for part in &txn.parts {
        match part {
            Part::Append { key, value } => match known.get_mut(key) {
                Some(list) => list.push(*value),
                None => added.entry(key).or_default().push(*value),
            },
            Part::Read { key, found: Some(found) } => {
                let own = added.get(key).map_or(&[][..], Vec::as_slice);
                let as_known = known.get(key).is_none_or(|known| known == found);
                if !as_known || !found.ends_with(own) {
                    outcome.add("internal", 1);
                    let what =
                        format!("internal: {key} is read as {} against what the transaction did itself", tail(found));
                    outcome.wrong(what, txn.at());
                }
                known.insert(key, found.clone());
                added.remove(key);
            }
            Part::Read { .. } => {}
        }
    }
}
