//! Checks that apply only to a node without data.

use std::io;
use std::path::PathBuf;

use warren_broker::WeakPassword;

use crate::config::Configuration;

/// Why a blank node must not start.
#[derive(Debug, thiserror::Error)]
pub enum FirstBootError {
    /// It had data before.
    #[error("the node has lost its data, and prevent_startup_if_node_was_reset is set: restore it, or delete {}", .0.display())]
    WasReset(PathBuf),
    /// It could create a user that the credential validator rejects.
    #[error("default_pass: {0}")]
    DefaultPassword(#[from] WeakPassword),
}

/// Checks that a blank node may start.
pub fn check(configuration: &Configuration) -> Result<(), FirstBootError> {
    let settings = &configuration.settings;
    if let Some(marker) = marker(configuration).filter(|marker| marker.exists()) {
        return Err(FirstBootError::WasReset(marker));
    }
    if settings.definitions.paths.is_empty() {
        settings.passwords.check(&settings.defaults.pass)?;
    }
    Ok(())
}

/// Records that the node has data.
pub fn complete(configuration: &Configuration) -> io::Result<()> {
    marker(configuration).map_or(Ok(()), |marker| std::fs::File::create(marker)?.sync_all())
}

/// Beside the node's directory, so that it outlives it.
fn marker(Configuration { data_dir, node, settings, .. }: &Configuration) -> Option<PathBuf> {
    settings.prevent_startup_if_reset.then(|| data_dir.join(format!("{node}.initialized")))
}
