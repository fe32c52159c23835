//! Finds the entries that cannot be read, and replaces them by copies from other members.
//!
//! Nothing about damage is stored. The index still says where a damaged entry is and which term it has, so the log
//! keeps its length, and each read of that entry fails until it is replaced or dies.

use warren_proto::batch::shared_bodies;
use warren_proto::ids::{GroupId, MemberUid};

use super::RocksStore;
use super::keys::{ENTRY_KEY, EntryKey};
use crate::log_store::{Entry, StoreError};

/// The most damaged entries that one step of verification returns.
const MAX_DAMAGED: usize = 256;
/// What a seek counts for: it reads a block of a table file at least.
const SEEK_BYTES: u64 = 4 << 10;

/// What a read has failed on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Damage {
    /// Entries, which other members can supply.
    Entries {
        /// [Verifying](super::Database::verify) from these indexes on tells which.
        near: Vec<u64>,
        /// What the read met.
        cause: String,
    },
    /// The member's snapshot.
    Snapshot,
}

/// The outcome of one step of verification.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Verified {
    /// The indexes and terms of the entries that cannot be read, in ascending order.
    pub damaged: Vec<(u64, u64)>,
    /// What is wrong with the first of them.
    pub cause: String,
    /// An estimate of the bytes that were read.
    pub bytes: u64,
    /// Where the next step begins; `None` at the end of the log.
    pub next: Option<u64>,
}

impl RocksStore {
    pub(super) fn verify_entries(&self, group: GroupId, from: u64, max_bytes: u64) -> Result<Verified, StoreError> {
        let Some(index) = self.index(group) else { return Ok(Verified::default()) };
        let mut verified = Verified::default();
        let mut failed: Vec<(EntryKey, String)> = Vec::new();

        let mut next = from;
        while let Some(run) = index.next_alive(next) {
            next = run.first;
            if verified.bytes >= max_bytes.max(1) || failed.len() == MAX_DAMAGED {
                verified.next = Some(next);
                break;
            }

            // Verify with a scan, as a follower's catch-up and a copy forward read, so that whatever would stop them
            // counts as damage.
            verified.bytes += SEEK_BYTES;
            let mut is_spent = false;
            let scanned = self.scan_values(group, &run, run.first, run.last, |key, value| {
                let Some(entry) = self.load_entry(key, value)?.filter(|_| key.index == next) else { return Ok(false) };
                next += 1;
                verified.bytes += (ENTRY_KEY + entry.data.len()) as u64;
                is_spent = verified.bytes >= max_bytes;
                Ok(!is_spent)
            });

            let cause = match scanned {
                Ok(()) if is_spent || next > run.last => continue,
                Ok(()) => format!("entry {next} of group {group} is missing"),
                Err(StoreError::Corrupt(cause)) => cause,
                Err(error) => return Err(error),
            };
            failed.push((
                EntryKey { segment: run.segment, group, index: next, term: run.term, staged: run.staged },
                cause,
            ));
            next += 1;
        }

        if !failed.is_empty() {
            // Ignore failures of entries that have died or moved meanwhile, in a batch that may not be published yet.
            self.await_writes();
            let index = self.index(group);
            failed.retain(|(key, _)| index.as_ref().is_some_and(|index| index.holds(key)));
        }
        verified.damaged = failed.iter().map(|(key, _)| (key.index, key.term)).collect();
        verified.cause = failed.into_iter().next().map(|(_, cause)| cause).unwrap_or_default();
        Ok(verified)
    }

    /// Moves each entry to the open segment as a copy forward does, so a crash leaves either the old or the new one.
    pub(super) fn replace_entries(
        &self,
        group: GroupId,
        member: MemberUid,
        entries: &[Entry],
    ) -> Result<u64, StoreError> {
        // A failed read marks a shared body as damaged, so that the copy's body is written, for all its entries.
        for (body, _) in entries.iter().flat_map(|entry| shared_bodies(&entry.data)) {
            let _ = self.read_body(body.key);
        }
        self.leave_open_segment(group, entries)?;

        let mut replaced = 0;
        self.in_batch(|store, batch| {
            // Check under the writer's lock that the copies are still for this member. A member that has replaced it
            // may have a different log.
            if store.member(group) != Some(member) {
                return Ok(());
            }
            let open = batch.writer.open;
            batch.prepare(store, entries.iter());

            for entry in entries {
                let index = batch.index(store, group)?;
                let run = index.run_of(entry.index).filter(|run| run.term == entry.term && run.segment != open);
                let Some(run) = run.filter(|_| index.is_alive(entry.index)).copied() else { continue };
                index.relocate(entry.index, entry.index, open);

                batch.put_entry(store, group, entry, run.staged);
                batch.mark_dead(group, &run, [entry.index..=entry.index]);
                batch.note_row(run.segment, group);
                batch.writer.open_groups.insert(group);
                replaced += 1;
            }
            Ok(())
        })?;
        Ok(replaced)
    }

    /// Has the next batch close the open segment if that holds one of the entries: no key may be written twice.
    fn leave_open_segment(&self, group: GroupId, entries: &[Entry]) -> Result<(), StoreError> {
        let mut writer = self.lock_writer()?;
        let Some(index) = self.index(group) else { return Ok(()) };
        if entries.iter().filter_map(|entry| index.run_of(entry.index)).any(|run| run.segment == writer.open) {
            writer.unflushed = writer.unflushed.max(self.config.segment_bytes);
        }
        Ok(())
    }
}
