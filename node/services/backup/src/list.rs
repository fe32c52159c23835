//! `warren backup list`: the backups directly under an address.

use std::io::{self, Write};

use serde::Serialize;

use crate::format::manifest::{Manifest, RUN, Run};
use crate::store::Store;
use crate::stored::{self, State};
use crate::{Archive, Progress, Result};

#[derive(Default, Serialize)]
pub struct Row {
    pub name: String,
    state: &'static str,
    started: String,
    queues: usize,
    messages: u64,
    bytes: u64,
    /// The id of the cluster whose schedule made it.
    pub scheduled_by: Option<String>,
}

/// The backups, oldest first. One that cannot be read causes a warning, and hides no other.
pub fn list(store: &dyn Store, progress: &Progress) -> Result<Vec<Row>> {
    progress.begin("listing", 0, None);
    let mut rows = Vec::new();
    for name in stored::folders(store)? {
        match inspect(store, name) {
            Ok(row) => rows.extend(row),
            Err(error) if error.is_store_down() => return Err(error),
            Err(error) => progress.warn(error.to_string()),
        }
        progress.check_cancelled()?;
    }
    rows.sort_by(|a, b| a.started.cmp(&b.started));
    Ok(rows)
}

/// Returns `None` for a folder that is no backup.
fn inspect(store: &dyn Store, name: String) -> Result<Option<Row>> {
    let backup = store.folder(&name);
    let run: Option<Run> = stored::read_json(&*backup, RUN)?;
    let schedule = run.as_ref().and_then(|run| run.schedule.clone());
    let scheduled_by = schedule.filter(|schedule| schedule.name == name).map(|schedule| schedule.cluster);
    let state = State::of(&*backup)?;
    if state == State::Incomplete {
        return Ok(run.map(|run| Row {
            name,
            state: state.name(),
            started: run.started,
            scheduled_by,
            ..Row::default()
        }));
    }

    let Manifest { started, warnings, queues, .. } = Archive::open(backup)?.manifest;
    let has_gaps = !warnings.is_empty() || queues.iter().any(|queue| queue.skipped.is_some());
    Ok(Some(Row {
        name,
        state: if has_gaps { State::Warnings.name() } else { state.name() },
        started,
        queues: queues.len(),
        messages: queues.iter().map(|queue| queue.messages).fold(0, u64::saturating_add),
        bytes: queues.iter().map(|queue| queue.file.bytes).fold(0, u64::saturating_add),
        scheduled_by,
    }))
}

pub fn write_table(rows: &[Row], out: &mut dyn Write) -> io::Result<()> {
    let mut lines = vec![["name", "state", "started", "queues", "messages", "MB", "scheduled_by"].map(str::to_owned)];
    lines.extend(rows.iter().map(|row| {
        [
            row.name.escape_debug().to_string(),
            row.state.to_owned(),
            row.started.escape_debug().to_string(),
            row.queues.to_string(),
            row.messages.to_string(),
            format!("{:.1}", row.bytes as f64 / 1e6),
            row.scheduled_by.as_deref().unwrap_or("-").escape_debug().to_string(),
        ]
    }));

    let width = |column: usize| lines.iter().map(|line| line[column].chars().count()).max().unwrap_or(0);
    let widths: Vec<usize> = (0..lines[0].len()).map(width).collect();
    for line in &lines {
        let cells: Vec<String> = line.iter().zip(&widths).map(|(cell, &width)| format!("{cell:width$}")).collect();
        writeln!(out, "{}", cells.join("  ").trim_end())?;
    }
    Ok(())
}
