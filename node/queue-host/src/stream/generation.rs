//! Tells the files of a stream's history from those of one that a [standby](crate::standby) has given up.
//!
//! Both use the same offsets. A member that learns of the change from a snapshot would take its old files for intact.

use std::io;

use warren_files as fs;
use warren_proto::ids::GroupId;

use super::Streams;

/// Holds the number in decimal. A stream that was never emptied has no such file.
const FILE: &str = "generation";

impl Streams {
    /// How often a stream had been emptied when this node's files of it were written.
    pub(crate) fn generation(&self, group: GroupId) -> io::Result<u64> {
        match fs::read_to_string(self.directory_of(group).join(FILE)) {
            Ok(number) => number.trim().parse().map_err(io::Error::other),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(0),
            Err(error) => Err(error),
        }
    }

    /// Deletes the files of a closed replica.
    pub(crate) fn begin_generation(&self, group: GroupId, generation: u64) -> io::Result<()> {
        let directory = self.directory_of(group);
        fs::create_dir_all(&directory)?;
        warren_stream_store::Store::new(directory.clone()).delete_below(u64::MAX)?;

        // The deletions must be durable before the new number is, or a crash could leave old files under it.
        fs::sync_dir(&directory)?;
        fs::replace(&directory.join(FILE), generation.to_string().as_bytes())
    }
}
