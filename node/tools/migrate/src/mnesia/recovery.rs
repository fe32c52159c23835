//! Rebuilds the disc tables: each table's image (`.DCD`), its later operations (`.DCL`), then the committed
//! transactions of the logs. Even a clean stop leaves records that are only in the logs.

use std::collections::{BTreeSet, HashMap};

use super::directory::{Directory, LATEST_LOG, SCHEMA};
use super::table::Tables;
use crate::erlang::{Term, dets, encode};
use crate::error::{Error, Result};
use crate::report::Report;

/// The decision logs and the transaction logs, each listed oldest first.
const DECISION_LOGS: [&str; 3] = ["DECISION_TAB.LOG", "PDECISION.LOG", "DECISION.LOG"];
const TRANSACTION_LOGS: [&str; 2] = ["PREVIOUS.LOG", LATEST_LOG];

/// What to do with a transaction whose outcome only other members knew.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Unclear {
    Abort,
    Commit,
}

pub fn recover(directory: &Directory, unclear: Unclear, report: &mut Report) -> Result<Tables> {
    report.progress.start("reading", None);
    let mut recovery = Recovery { directory, unclear, report, tables: Tables::new(), committed: HashMap::new() };
    recovery.load_schema()?;
    for table in recovery.tables.keys().cloned().collect::<Vec<_>>() {
        recovery.load_table(&table)?;
    }
    // Collect all outcomes in a first pass over the logs, because an outcome is logged after its transaction.
    for name in DECISION_LOGS {
        recovery.read_log(name, |recovery, item| {
            recovery.note_outcomes(item);
            Some(())
        })?;
    }
    for name in TRANSACTION_LOGS {
        directory.scan(name, |item| recovery.note_outcomes(&item))?;
    }
    for name in TRANSACTION_LOGS {
        recovery.replay(name)?;
    }
    directory.check_unchanged()?;
    match recovery.tables.get("rabbit_vhost") {
        Some(vhosts) if vhosts.len() > 0 => Ok(recovery.tables),
        _ => Err(Error::NoMetadata(directory.path.clone())),
    }
}

/// Methods that return `Option<()>` return `None` for a term of the wrong shape.
struct Recovery<'a> {
    directory: &'a Directory,
    unclear: Unclear,
    report: &'a mut Report,
    tables: Tables,
    /// Known outcomes, by encoded transaction id.
    committed: HashMap<Vec<u8>, bool>,
}

impl Recovery<'_> {
    fn load_schema(&mut self) -> Result<()> {
        self.read_dets(SCHEMA, |recovery, entry| recovery.define(entry.record("schema")?.get(1)?))?;
        // Also load tables that have a file but no schema entry, in case the schema is corrupt.
        for table in self.directory.names().filter_map(|name| name.strip_suffix(".DCD")) {
            self.tables.entry(table.to_owned()).or_default();
        }
        Ok(())
    }

    /// Adds a table, if this node keeps it on disc.
    fn define(&mut self, definition: &Term) -> Option<()> {
        let name = definition.get("name")?.as_atom()?;
        let copies = [definition.get("disc_copies")?.as_list()?, definition.get("disc_only_copies")?.as_list()?];
        let is_local = |node: &Term| self.directory.node.as_ref().is_none_or(|local| node.is(local));
        if name != "schema" && copies.into_iter().flatten().any(is_local) {
            self.tables.entry(name.to_owned()).or_default().bag = definition.get("type")?.is("bag");
        }
        Some(())
    }

    fn load_table(&mut self, table: &str) -> Result<()> {
        let is_header = |item: &Term| item.record("log_header").is_some();
        let write = |recovery: &mut Self, item: &Term| {
            if is_header(item) { Some(()) } else { recovery.tables.get_mut(table)?.write(item) }
        };
        if !self.read_log(&format!("{table}.DCD"), write)? && !self.read_dets(&format!("{table}.DAT"), write)? {
            self.report.warn(format!("{table}.DCD is missing: records may be lost"));
        }
        let apply = |recovery: &mut Self, item: &Term| if is_header(item) { Some(()) } else { recovery.apply(item) };
        self.read_log(&format!("{table}.DCL"), apply).map(drop)
    }

    fn note_outcomes(&mut self, item: &Term) {
        if let Some([Term::List(items)]) = item.record("decision_list") {
            items.iter().for_each(|item| self.note_outcomes(item));
        } else if let Some([id, outcome, ..]) = item.record("decision")
            && let Some(outcome @ ("committed" | "aborted")) = outcome.as_atom()
        {
            self.committed.insert(encode(id), outcome == "committed");
        }
    }

    fn replay(&mut self, name: &str) -> Result<()> {
        let version_4_3 = Term::List(b"4.3".map(|byte| Term::Int(byte.into())).into());
        let mut reversed = false;
        let found = self.read_log(name, |recovery, item| {
            let (kind, fields) = item.as_tuple()?.split_first()?;
            match kind.as_atom()? {
                // Older logs list a transaction's operations last to first.
                "log_header" => reversed = *fields.get(1)? < version_4_3,
                "commit" => recovery.commit(fields, reversed)?,
                "decision" | "decision_list" | "trans_tid" | "mnesia_up" | "mnesia_down" | "master_nodes" => {}
                _ => return None,
            }
            Some(())
        })?;
        if !found && name == LATEST_LOG {
            self.report.warn(format!("{name} is missing: recent changes may be lost"));
        }
        Ok(())
    }

    fn commit(&mut self, fields: &[Term], reversed: bool) -> Option<()> {
        let [_node, decision, _ram, disc, disc_only, _ext, schema] = fields else { return None };
        let groups = [schema.as_list()?, disc.as_list()?, disc_only.as_list()?];
        if groups.iter().all(|group| group.is_empty()) || !self.is_committed(decision, &groups)? {
            return Some(());
        }
        let mut valid = Some(());
        for group in groups {
            let apply = |operation| valid = valid.and(self.apply(operation));
            if reversed { group.iter().rev().for_each(apply) } else { group.iter().for_each(apply) }
        }
        valid
    }

    fn is_committed(&mut self, decision: &Term, operations: &[&[Term]]) -> Option<bool> {
        if decision.is("presume_commit") {
            return Some(true);
        }
        let id = decision.record("decision")?.first()?;
        if let Some(committed) = self.committed.get(&encode(id)) {
            return Some(*committed);
        }
        if self.directory.standalone {
            return Some(false);
        }
        let [Term::Int(number), Term::Pid(node, _)] = id.record("tid")? else { return None };
        let tables = operations.iter().copied().flatten().map(|op| parse(op).map_or("schema", |(table, ..)| table));
        let tables = Vec::from_iter(tables.collect::<BTreeSet<_>>()).join(", ");
        let transaction = format!("transaction {number} of {node} on {tables}");
        let action = match self.unclear {
            Unclear::Abort => "not applied; --unclear=commit applies it",
            Unclear::Commit => "applied",
        };
        self.report.warn(format!("{transaction} has no recorded outcome and was {action}"));
        self.report.unclear_transactions.push(transaction);
        Some(self.unclear == Unclear::Commit)
    }

    fn apply(&mut self, operation: &Term) -> Option<()> {
        if let Some([kind, arguments @ ..]) = operation.record("op") {
            return self.change_schema(kind.as_atom()?, arguments);
        }
        let (table, key, value, kind) = parse(operation)?;
        // The table is in RAM only, or was deleted later.
        let Some(table) = self.tables.get_mut(table) else { return Some(()) };
        // A table transformation logs a list of records.
        let values = value.as_list().unwrap_or(std::slice::from_ref(value));
        values.iter().try_for_each(|value| table.apply(kind, key, value))
    }

    fn change_schema(&mut self, kind: &str, arguments: &[Term]) -> Option<()> {
        let last = arguments.last()?;
        let table = || last.get("name")?.as_atom();
        match kind {
            "rec" => self.apply(last)?,
            "create_table" | "add_table_copy" | "change_table_copy_type" | "merge_schema" => self.define(last)?,
            "delete_table" => drop(self.tables.remove(table()?)),
            "del_table_copy" if arguments.get(1)?.as_atom() == self.directory.node.as_deref() => {
                self.tables.remove(table()?);
            }
            "clear_table" | "restore_recreate" => {
                self.tables.remove(table()?);
                self.define(last)?;
            }
            // Indexes, properties and access modes change no records.
            _ => {}
        }
        Some(())
    }

    /// Returns whether the file exists.
    fn read_log(&mut self, name: &str, mut visit: impl FnMut(&mut Self, &Term) -> Option<()>) -> Result<bool> {
        let mut malformed = 0;
        let scanned = self.directory.scan(name, |item| {
            self.report.progress.advance(1);
            malformed += usize::from(visit(self, &item).is_none());
        })?;
        let Some(scanned) = scanned else { return Ok(false) };
        if scanned.empty {
            self.report.warn(format!("{name} is empty: records may be lost"));
        }
        if scanned.open && name == LATEST_LOG {
            self.report.warn(format!("{name} was not closed: the node crashed, or was running when it was copied"));
        }
        self.file_read(name, scanned.lost_bytes, malformed);
        Ok(true)
    }

    /// Returns whether the file exists.
    fn read_dets(&mut self, name: &str, visit: impl Fn(&mut Self, &Term) -> Option<()>) -> Result<bool> {
        let Some(bytes) = self.directory.read(name)? else { return Ok(false) };
        let mut malformed = 0;
        let repair = dets::scan(&bytes, |object| malformed += usize::from(visit(self, &object).is_none()));
        if repair.index_corrupt {
            self.report.warn(format!("{name} is torn or corrupt: it was searched for intact records"));
        }
        self.file_read(name, repair.lost_bytes, malformed);
        Ok(true)
    }

    fn file_read(&mut self, name: &str, lost_bytes: usize, malformed: usize) {
        self.report.file_read(name, lost_bytes);
        if malformed > 0 {
            self.report.warn(format!("{name} is corrupt: {malformed} entries were not understood"));
        }
    }
}

/// The parts of `{{Table, Key}, Value, Operation}`.
fn parse(operation: &Term) -> Option<(&str, &Term, &Term, &str)> {
    let [id, value, kind] = operation.as_tuple()? else { return None };
    let [table, key] = id.as_tuple()? else { return None };
    Some((table.as_atom()?, key, value, kind.as_atom()?))
}
