//! Numbers the *generations* of a stream's files. A new one begins when a [standby](crate::standby) empties a stream
//! whose history differs from the primary's.
//!
//! Old and new files use the same offsets. Without the number, a member that learns of the change from a snapshot would
//! treat its old files as valid.

use std::io;

use warren_files as fs;
use warren_proto::ids::GroupId;

use super::Streams;

/// The file that holds the generation in decimal. A stream that was never emptied has no such file.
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

    /// Deletes the segment files of a closed replica, and records the new generation.
    pub(crate) fn begin_generation(&self, group: GroupId, generation: u64) -> io::Result<()> {
        let directory = self.directory_of(group);
        fs::create_dir_all(&directory)?;
        warren_stream_store::Store::new(directory.clone()).delete_below(u64::MAX)?;

        // The deletions must be durable before the new number is, or a crash could leave old files under it.
        fs::sync_dir(&directory)?;
        fs::replace(&directory.join(FILE), generation.to_string().as_bytes())
    }
}
