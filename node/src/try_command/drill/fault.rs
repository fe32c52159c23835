//! The faults of a drill.

use std::fmt;

use clap::ValueEnum as _;
use serde::Serialize;

/// Something that production does to every program sooner or later.
#[derive(clap::ValueEnum, Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Fault {
    /// Closes all connections
    Close,
    /// Cancels the consumers
    Cancel,
    /// Blocks publishers with a disk alarm
    Alarm,
    /// Restarts the nodes in turn
    Restart,
    /// Kills the program's node
    Kill,
    /// Freezes the program's node beyond the heartbeat timeout
    Freeze,
}

impl Fault {
    /// The quick ones come first.
    pub const ALL: [Fault; 6] = [Fault::Close, Fault::Cancel, Fault::Alarm, Fault::Restart, Fault::Kill, Fault::Freeze];
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.to_possible_value().map_or(Ok(()), |value| f.write_str(value.get_name()))
    }
}
