//! Samples the node's disks for each heartbeat, and compares them with the peers'.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use warren_proto::ids::NodeId;
use warren_queue_host::queue::hosts::QueueHosts;
use warren_raft::disk::{DiskHealth, DiskReport};
use warren_raft::runtime::clock;

use super::Boot;

/// The classic store writes rounds of any size, mostly to the page cache. So their time shows only a stall.
const CLASSIC_STALL: Duration = Duration::from_secs(1);
/// The kernel counts in sectors of this size, whatever the device's own are.
const SECTOR_BYTES: u64 = 512;

/// Has each heartbeat carry the reports of the queues' disk and of the node's own, which are usually the same.
pub(super) fn compare(boot: &Boot, own: &Arc<DiskHealth>, hosts: &Arc<QueueHosts>) {
    let queues = Disk::at(&boot.config.queues_data, hosts.quorum.disk());
    let own = Disk::at(&boot.config.data, own);
    let hosts = Arc::downgrade(hosts);

    boot.transport.exchange_gauges(move |peers| {
        let writing = hosts.upgrade().and_then(|hosts| hosts.classic.writing_for());
        own.health.set_stalled_write(writing.filter(|time| *time >= CLASSIC_STALL).map(|time| time.as_millis() as u64));

        let of_queues = queues.sample(peers, 0);
        let is_same = Arc::ptr_eq(&own.health, &queues.health);
        let of_own = if is_same { of_queues } else { own.sample(peers, DiskReport::BITS) };
        of_queues | (of_own << DiskReport::BITS)
    });
}

struct Disk {
    health: Arc<DiskHealth>,
    /// The kernel's counters. A file system without a block device of its own has no such file.
    counters: Option<PathBuf>,
}

impl Disk {
    #[allow(clippy::disallowed_methods, reason = "a simulated disk has no device")]
    fn at(directory: &Path, health: &Arc<DiskHealth>) -> Self {
        let found = if warren_env::is_simulated() { None } else { std::fs::metadata(directory).ok() };
        Disk { health: Arc::clone(health), counters: found.map(|found| counters_of(found.dev())) }
    }

    /// Returns the encoded report. Those of the peers begin at bit `shift` of their gauges.
    fn sample(&self, peers: &[(NodeId, u32)], shift: u32) -> u32 {
        let now_ms = clock::local_ms();
        // Reading the disk counters cannot hold up the heartbeat on a stalled disk, because the kernel serves that file
        // from memory.
        self.health.note_load(now_ms, || moved_bytes(&warren_files::read_to_string(self.counters.as_ref()?).ok()?));

        let reports = peers.iter().map(|(node, gauge)| (*node, DiskReport::from_bits(gauge >> shift)));
        self.health.sample(&reports.collect::<Vec<_>>(), now_ms).to_bits()
    }
}

/// Linux puts the 12 bits of a device's major number above the lowest byte of its minor number.
fn counters_of(device: u64) -> PathBuf {
    let major = (device >> 8) & 0xfff;
    let minor = (device & 0xff) | ((device >> 12) & 0xf_ff00);
    format!("/sys/dev/block/{major}:{minor}/stat").into()
}

/// The sum of the third counter and the seventh, which are the sectors read and written.
fn moved_bytes(counters: &str) -> Option<u64> {
    let sectors = |position| counters.split_whitespace().nth(position)?.parse::<u64>().ok();
    Some((sectors(2)? + sectors(6)?) * SECTOR_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_devices_counters_are_found_and_read() {
        assert_eq!(counters_of(0x11_0302), Path::new("/sys/dev/block/259:258/stat"));
        assert_eq!(moved_bytes("  9 9 1 9  9 9 3 9 0 9 9\n"), Some(2048));
        assert_eq!(moved_bytes(""), None);
    }
}
