//! What a run's clients could expect at each moment: which nodes were well, and which were with a majority.
//!
//! Time is cut into ticks. Whatever is uncertain is rounded in the broker's favour, so that a wait which is judged is
//! one that no fault and no stall of the host explains.
//!
//! All checkers of waits share one rule for stalls: a wait counts without the ticks in which a stall was measured.
//! No stall excuses a loss, a second copy or a wrong order.

use std::collections::BTreeSet;
use std::ops::Range;

use crate::faults::{Fault, Faults};
use crate::neighbours::ROUND_TRIP;
use crate::record::{Kind, Record};
use crate::run_rules::slows;
use crate::spans::number;

/// The record which says that the host kept the harness or a node from running for the last `ms` milliseconds.
pub const STALL: &str = "stall";
/// The record which says that the cluster starts without `khepri_db`. On the legacy store a node may stop itself
/// while it is in a minority, and a dead letter may be dropped or copied.
pub const FLAGS_OFF: &str = "flags-off";

/// The length of a tick, in ns.
pub(crate) const TICK_NS: u64 = 100_000_000;
/// The harness measures stalls once in this many ticks. Stalls that are closer together are one stall.
const STALL_SAMPLE_TICKS: usize = 5;
/// How long a node may take to serve again after its fault, counted while it can reach a majority.
const RETURN_TICKS: usize = 120;
/// How long a leader may take to notice that its disk has failed, beyond the limit of any other failover.
const DISK_NS: u64 = 12_000_000_000;

/// Nodes, counted from 0.
pub type Nodes = BTreeSet<usize>;

#[derive(Debug, Clone, Default)]
struct Tick {
    /// The nodes that a fault other than a partition has, or that have not come back from one yet.
    down: Nodes,
    /// The links that are cut in at least one direction, each listed in both.
    cut: BTreeSet<(usize, usize)>,
    /// A fault is being injected, or one is in force under which no time is promised for a confirm.
    is_unsettled: bool,
    is_stalled: bool,
    /// The tick lies in a gap between two stalls that is too short to count.
    is_between_stalls: bool,
}

/// A time throughout which the clients of the same nodes were owed service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Period {
    pub ticks: Range<usize>,
    pub nodes: Nodes,
}

/// The state of the cluster and of its host over a run.
#[derive(Debug, Clone)]
pub struct Conditions {
    /// The size of the initial cluster. Nodes that join later neither relay nor are owed anything.
    nodes: usize,
    ticks: Vec<Tick>,
    /// The ticks in which clients worked.
    clients: Range<usize>,
}

/// The tick of a time.
pub(crate) fn tick_of(ns: u64) -> usize {
    (ns / TICK_NS) as usize
}

/// Whether a history says that its cluster started without `khepri_db`.
pub fn has_flags_off(history: &[Record]) -> bool {
    history.iter().any(|record| record.f == FLAGS_OFF && !record.is_client())
}

impl Conditions {
    /// Those of a whole history, whose cluster began with so many nodes.
    pub fn of(nodes: usize, history: &[Record], faults: &Faults) -> Self {
        let clients = tick_of(faults.phase("quiet").unwrap_or(0))..tick_of(faults.clients_stop_ns());
        let mut conditions = Conditions { nodes, ticks: vec![Tick::default(); tick_of(faults.last_ns) + 1], clients };

        let moves_replicas = |fault: &Fault| matches!(fault.nemesis.as_str(), "member" | "relocation");
        let first_member_change = faults.all.iter().find(|fault| moves_replicas(fault));
        for fault in &faults.all {
            conditions.mark_fault(fault);

            // Once replicas have moved, the history does not tell whether a fault leaves a queue its majority.
            if let Some(change) = first_member_change.filter(|_| !moves_replicas(fault)) {
                let span = conditions.span_mut(fault.asked_ns.max(change.asked_ns), fault.end_ns());
                span.iter_mut().for_each(|tick| tick.is_unsettled = true);
            }
        }
        history.iter().filter(|record| !record.is_client()).for_each(|record| conditions.mark_note(record));
        conditions.join_stalls();
        conditions.mark_returns(history);
        conditions
    }

    fn range(&self, from_ns: u64, to_ns: u64) -> Range<usize> {
        let end = tick_of(to_ns).saturating_add(1).min(self.ticks.len());
        tick_of(from_ns).min(end)..end
    }

    fn span_mut(&mut self, from_ns: u64, to_ns: u64) -> &mut [Tick] {
        let range = self.range(from_ns, to_ns);
        &mut self.ticks[range]
    }

    fn mark_fault(&mut self, fault: &Fault) {
        let spares_its_nodes = !fault.cut.is_empty() || fault.nemesis == "flag";
        for tick in self.span_mut(fault.asked_ns, fault.end_ns()) {
            tick.cut.extend(fault.cut.iter().flat_map(|&(from, to)| [(from, to), (to, from)]));
            if !spares_its_nodes {
                tick.down.extend(&fault.targets);
            }
        }

        let settled_ns = if slows(fault) {
            fault.end_ns()
        } else if ["disk-full", "disk-eio"].iter().any(|failure| fault.nemesis.starts_with(failure)) {
            fault.end_ns().min(fault.start_ns + DISK_NS)
        } else {
            fault.start_ns
        };
        self.span_mut(fault.asked_ns, settled_ns).iter_mut().for_each(|tick| tick.is_unsettled = true);
    }

    fn mark_note(&mut self, record: &Record) {
        let since = |field| record.time.saturating_sub(number(&record.value, field).unwrap_or(0) * 1_000_000);
        match record.f.as_str() {
            STALL => self.span_mut(since("ms"), record.time).iter_mut().for_each(|tick| tick.is_stalled = true),
            "forgetting" => {
                let node = number(&record.value, "node").map(|node| node as usize);
                self.span_mut(record.time, u64::MAX).iter_mut().for_each(|tick| tick.down.extend(node));
            }
            // A drain that failed has still closed the connections of some node.
            "leader-transfer-left" => {
                let all = 0..self.nodes;
                self.span_mut(since("took_ms"), record.time).iter_mut().for_each(|tick| tick.down.extend(all.clone()));
            }
            _ => {}
        }
    }

    /// A sample has only the longest wait of any one thread, but a request passes through several threads, which wait at
    /// different moments. On a host that stalls in every sample, the rest of each is no time in which work got done.
    fn join_stalls(&mut self) {
        let stalled: Vec<usize> = (0..self.ticks.len()).filter(|tick| self.is_stalled(*tick)).collect();
        for pair in stalled.windows(2).filter(|pair| pair[1] - pair[0] < STALL_SAMPLE_TICKS) {
            self.ticks[pair[0]..pair[1]].iter_mut().for_each(|tick| tick.is_between_stalls = true);
        }
    }

    /// A fault ends when its node is started, not when that has booted. So the node stays down until its bystander is
    /// served, or until its time for that is over.
    fn mark_returns(&mut self, history: &[Record]) {
        let served: BTreeSet<(usize, usize)> = history
            .iter()
            .filter(|record| record.f == ROUND_TRIP && record.kind == Kind::Ok)
            .filter_map(|record| Some((tick_of(record.time), record.node?)))
            .collect();
        let minority_may_stop = has_flags_off(history);
        // A node that boots during the migration of the metadata serves only when that is over.
        let boot_ticks = if minority_may_stop { 2 * RETURN_TICKS } else { RETURN_TICKS };

        // For each node, the ticks that it has left to boot, and those in which it may still stop itself.
        let mut booting = vec![0; self.nodes];
        let mut stopping = vec![0; self.nodes];
        for at in 0..self.ticks.len() {
            let mut returning = Nodes::new();
            for node in 0..self.nodes {
                let tick = &self.ticks[at];
                let has_majority = self.has_majority(tick, node, self.nodes);
                let passed = usize::from(has_majority && !self.is_stalled(at));

                booting[node] = if tick.down.contains(&node) {
                    boot_ticks
                } else if served.contains(&(at, node)) {
                    0
                } else {
                    usize::saturating_sub(booting[node], passed)
                };
                stopping[node] = if minority_may_stop && !has_majority && !tick.down.contains(&node) {
                    RETURN_TICKS
                } else {
                    usize::saturating_sub(stopping[node], passed)
                };
                if booting[node] > 0 || stopping[node] > 0 {
                    returning.insert(node);
                }
            }
            self.ticks[at].down.extend(returning);
        }
    }

    /// How many nodes a node reaches, directly or through others, itself included. None if it is down.
    fn reached(&self, tick: &Tick, node: usize) -> usize {
        if node >= self.nodes || tick.down.contains(&node) {
            return 0;
        }
        let mut reached = vec![node];
        while let Some(next) = (0..self.nodes).find(|to| {
            let has_link = reached.iter().any(|from| !tick.cut.contains(&(*from, *to)));
            has_link && !reached.contains(to) && !tick.down.contains(to)
        }) {
            reached.push(next);
        }
        reached.len()
    }

    /// Whether a node reaches a majority of a queue's replicas, on whichever nodes those are.
    fn has_majority(&self, tick: &Tick, node: usize, replicas: usize) -> bool {
        let reached = self.reached(tick, node);
        reached > 0 && (self.nodes - reached) * 2 < replicas
    }

    /// The periods in which nodes were with a majority of so many replicas. Each fault begins a new one.
    pub(crate) fn majority_periods(&self, replicas: usize) -> Vec<Period> {
        let is_owed = |tick: &Tick, node| !tick.is_unsettled && self.has_majority(tick, node, replicas);
        self.periods(|tick| (0..self.nodes).filter(|node| is_owed(tick, *node)).collect())
    }

    /// The periods in which a node was well, whatever happened to the others and to its links.
    pub(crate) fn well_periods(&self, node: usize) -> Vec<Period> {
        self.periods(|tick| (!tick.down.contains(&node)).then_some(node).into_iter().collect())
    }

    fn periods(&self, owed: impl Fn(&Tick) -> Nodes) -> Vec<Period> {
        let mut periods: Vec<Period> = Vec::new();
        for at in self.clients.clone() {
            let nodes = owed(&self.ticks[at]);
            match periods.last_mut() {
                Some(last) if last.nodes == nodes => last.ticks.end = at + 1,
                _ => periods.push(Period { ticks: at..at + 1, nodes }),
            }
        }
        periods.retain(|period| !period.nodes.is_empty());
        periods
    }

    /// Whether a node was well and with a majority throughout. The start of a fault elsewhere makes no difference.
    pub(crate) fn kept_majority(&self, node: usize, replicas: usize, from_ns: u64, to_ns: u64) -> bool {
        self.ticks[self.range(from_ns, to_ns)].iter().all(|tick| self.has_majority(tick, node, replicas))
    }

    /// The longest stretch between two times in which some node was with a majority, in ns.
    pub(crate) fn longest_majority_ns(&self, replicas: usize, from_ns: u64, to_ns: u64) -> u64 {
        let has_none = |tick: &Tick| (0..self.nodes).all(|node| !self.has_majority(tick, node, replicas));
        let ticks = self.ticks[self.range(from_ns, to_ns)].split(has_none).map(<[Tick]>::len).max().unwrap_or(0);
        (ticks as u64 * TICK_NS).min(to_ns - from_ns)
    }

    /// Whether the host stalled in a tick.
    pub(crate) fn is_stalled(&self, tick: usize) -> bool {
        self.ticks[tick].is_stalled || self.ticks[tick].is_between_stalls
    }

    /// For how long the host stalled between two times, in ns.
    pub fn stalled_ns(&self, from_ns: u64, to_ns: u64) -> u64 {
        self.range(from_ns, to_ns).filter(|tick| self.is_stalled(*tick)).count() as u64 * TICK_NS
    }

    /// Like [`Self::stalled_ns`], but without the gaps between stalls, which are long enough to keep a connection alive.
    pub(crate) fn standstill_ns(&self, from_ns: u64, to_ns: u64) -> u64 {
        self.ticks[self.range(from_ns, to_ns)].iter().filter(|tick| tick.is_stalled).count() as u64 * TICK_NS
    }

    /// How much of a wait between two times counts against the cluster, in ns.
    pub fn unstalled_ns(&self, from_ns: u64, to_ns: u64) -> u64 {
        to_ns.saturating_sub(from_ns).saturating_sub(self.stalled_ns(from_ns, to_ns))
    }

    /// From when until when clients worked, in ns.
    pub fn clients_ns(&self) -> Range<u64> {
        self.clients.start as u64 * TICK_NS..self.clients.end as u64 * TICK_NS
    }

    /// The size of the initial cluster.
    pub fn nodes(&self) -> usize {
        self.nodes
    }
}
