//! The audit file: each entry of this node's history as a line of JSON.

use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use super::LogFile;
use super::spool::Spool;
use crate::process::output::escape_controls;

/// Only the spool's thread touches the file, also to reopen it.
pub struct AuditFile {
    pub spool: Arc<Spool>,
    must_reopen: Arc<AtomicBool>,
}

impl AuditFile {
    pub fn start(file: LogFile) -> io::Result<Self> {
        let must_reopen = Arc::new(AtomicBool::new(false));
        let requested = Arc::clone(&must_reopen);
        let mut is_failing = false;
        let spool = Spool::start("audit", move |line| {
            if requested.swap(false, Relaxed)
                && let Err(error) = file.reopen()
            {
                tracing::warn!(%error, "failed to reopen the audit file");
            }

            // Start a new line after a failed write, which may have left a partial one.
            let start = if is_failing { "\n" } else { "" };
            let written = (&file).write_all(format!("{start}{}\n", escape_line_breaks(line)).as_bytes());
            if !is_failing && let Err(error) = &written {
                tracing::warn!(%error, "failed to write the audit file");
            }
            is_failing = written.is_err();
            written
        })?;
        Ok(AuditFile { spool, must_reopen })
    }

    /// Opens the file again by its name, before the next line.
    pub fn reopen(&self) {
        self.must_reopen.store(true, Relaxed);
    }
}

/// JSON allows characters in strings at which some readers split lines.
fn escape_line_breaks(json: &str) -> String {
    escape_controls(json).replace('\u{2028}', "\\u2028").replace('\u{2029}', "\\u2029")
}
