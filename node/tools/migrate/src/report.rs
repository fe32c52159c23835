//! What a migration read, changed and left behind. `--report` writes it as JSON.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use crate::definitions::defaults::Origin;
use crate::progress::Progress;

/// Limit on the text of all warnings; further ones are counted.
const MAX_WARNING_BYTES: usize = 16 << 20;
/// The most names in one line. Further names are only counted.
pub const MAX_NAMES: usize = 20;

#[derive(Debug, Default, Serialize)]
pub struct Report {
    pub source: String,
    pub tables: BTreeMap<String, TableStats>,
    /// By file name.
    pub lost_bytes: BTreeMap<String, usize>,
    pub unclear_transactions: Vec<String>,
    pub import: Option<ImportStats>,
    pub warnings: Vec<String>,
    pub omitted_warnings: usize,
    /// Unlike warnings, they do not change the exit status.
    pub recommendations: BTreeSet<&'static str>,
    /// The differing defaults that affect the definitions. They do not change the exit status either.
    pub notices: Vec<String>,
    pub error: Option<String>,
    /// Set by the code that reads the source.
    #[serde(skip)]
    pub origin: Origin,
    #[serde(skip)]
    warning_bytes: usize,
    #[serde(skip)]
    pub progress: Progress,
}

#[derive(Debug, Default, Serialize)]
pub struct TableStats {
    pub read: usize,
    /// Records that became definitions, before any transformation.
    pub written: usize,
    /// By reason.
    pub skipped: BTreeMap<String, usize>,
}

/// Numbers of objects, by what the target's export shows after the import.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub struct ImportStats {
    pub created: usize,
    pub updated: usize,
    pub unchanged: usize,
    pub not_imported: usize,
}

impl Report {
    pub fn warn(&mut self, warning: impl Into<String>) {
        let warning = warning.into();
        self.warning_bytes += warning.len();
        if self.warning_bytes <= MAX_WARNING_BYTES {
            self.warnings.push(warning);
        } else {
            self.omitted_warnings += 1;
        }
    }

    pub fn warning_count(&self) -> usize {
        self.warnings.len() + self.omitted_warnings
    }

    pub fn file_read(&mut self, name: &str, lost_bytes: usize) {
        self.lost_bytes.insert(name.to_owned(), lost_bytes);
        if lost_bytes > 0 {
            self.warn(format!("{name} is torn or corrupt: {lost_bytes} bytes lost"));
        }
    }

    /// The recommendations, the notices and the counts, as lines for a terminal.
    pub fn summary(&self) -> Vec<String> {
        let mut lines: Vec<_> = self.recommendations.iter().map(|text| format!("Recommended: {text}")).collect();
        lines.extend(self.notices.iter().map(|text| format!("Notice: {text}")));
        if !self.tables.is_empty() {
            lines.push(format!("{:<26} {:>8} {:>8}  skipped", "table", "read", "written"));
            for (name, TableStats { read, written, skipped }) in &self.tables {
                let skipped: Vec<_> = skipped.iter().map(|(reason, count)| format!("{count} ({reason})")).collect();
                lines.push(format!("{name:<26} {read:>8} {written:>8}  {}", skipped.join(", ")).trim_end().to_owned());
            }
            let lost = self.lost_bytes.values().sum::<usize>();
            let unclear = self.unclear_transactions.len();
            lines.push(format!("{lost} bytes lost, {unclear} unclear transactions"));
        }
        if let Some(ImportStats { created, updated, unchanged, not_imported }) = self.import {
            lines.push(format!(
                "{created} created, {updated} updated, {unchanged} unchanged, {not_imported} not imported"
            ));
        }
        lines
    }
}

/// Lists the first names, if there are any.
pub fn some_of(names: &[String]) -> Option<String> {
    let more = names.len().checked_sub(MAX_NAMES).filter(|more| *more > 0).map(|more| format!(" and {more} more"));
    let listed = names[..names.len().min(MAX_NAMES)].join(", ");
    (!names.is_empty()).then(|| format!("{listed}{}", more.unwrap_or_default()))
}
