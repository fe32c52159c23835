//! Where everything of a run lies and what it is called, so that it can be found by its name when the run is gone.

use std::fs::{self, File, TryLockError};
use std::io::{self, Read as _, Write as _};
use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};

use super::{NodeIndex, clean as leftovers, tool, userns};

/// What the names of all runs begin with.
pub const PREFIX: &str = "wj";
/// Run numbers go up to here and begin again, so that a name is not taken again while the kernel still removes it.
const NUMBERS: u32 = 1000;
/// Networks that there are addresses for: of runs at the same time no two may have equal ones.
pub(super) const NETWORKS: u32 = 64;
/// The variable that marks the processes of a run.
pub const MARK: &str = "JEPSEN_RUN";

/// Where runs keep their scratch files: in memory if the host has such a place.
pub fn scratch() -> PathBuf {
    let memory = Path::new("/dev/shm");
    if memory.is_dir() { memory.to_owned() } else { std::env::temp_dir() }
}

/// The number of a run, from which all names follow.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct RunId(pub u32);

impl RunId {
    /// The run that something of this name belongs to: `wj12`, `wj12n3`, `wj12h`.
    pub fn of(name: &str) -> Option<RunId> {
        let rest = name.strip_prefix(PREFIX)?;
        let digits = rest.find(|c: char| !c.is_ascii_digit()).unwrap_or(rest.len());
        rest[..digits].parse().ok().map(RunId)
    }

    /// The scratch directory.
    pub fn directory(self) -> PathBuf {
        scratch().join(format!("{PREFIX}{}", self.0))
    }

    /// The network namespace of a node.
    pub fn namespace(self, node: NodeIndex) -> String {
        format!("{PREFIX}{}n{}", self.0, node + 1)
    }

    /// The network namespace that holds the bridge.
    pub fn switch(self) -> String {
        format!("{PREFIX}{}s", self.0)
    }

    /// The bridge.
    pub fn bridge(self) -> String {
        format!("{PREFIX}{}", self.0)
    }

    /// The harness's own network link.
    pub fn link(self) -> String {
        format!("{PREFIX}{}h", self.0)
    }

    /// A node's link, before it is moved into the namespace.
    pub fn tap(self, node: NodeIndex) -> String {
        format!("{PREFIX}{}t{}", self.0, node + 1)
    }

    /// An address of the run's network.
    fn host(self, host: u8) -> Ipv4Addr {
        Ipv4Addr::new(10, 128 + (self.0 % NETWORKS) as u8, 0, host)
    }

    /// A node's address.
    pub fn address(self, node: NodeIndex) -> IpAddr {
        IpAddr::V4(self.host(u8::try_from(node + 1).unwrap_or(u8::MAX)))
    }

    /// The harness's address.
    pub fn harness(self) -> IpAddr {
        IpAddr::V4(self.host(254))
    }

    /// Whether the harness of that run lives: it holds a lock as long as it does.
    pub fn is_alive(self) -> bool {
        let Ok(file) = File::open(self.directory().join("pid")) else { return false };
        matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock))
    }
}

/// Reserves a run's number for this process. While it is held, `warren-jepsen clean` leaves that run alone.
#[derive(Debug)]
pub struct RunIdLock {
    /// The reserved number, from which the names of all that the run creates follow.
    pub run: RunId,
    _lock: File,
}

impl RunIdLock {
    /// Takes a free number and makes its scratch directory.
    pub fn acquire() -> io::Result<RunIdLock> {
        let mut counter = File::options()
            .create(true)
            .truncate(false)
            .read(true)
            .write(true)
            .open(scratch().join(format!("{PREFIX}.next-{}", userns::user())))?;
        counter.lock()?;
        let mut text = String::new();
        counter.read_to_string(&mut text)?;
        let last: u32 = text.trim().parse().unwrap_or(0);
        let taken = all()?;
        let free = (1..=NUMBERS)
            .map(|step| (last + step) % NUMBERS)
            .find(|number| taken.iter().all(|run| run.0 % NETWORKS != number % NETWORKS));
        let run = RunId(free.ok_or_else(|| io::Error::other("too many runs: `warren-jepsen clean` removes old ones"))?);
        fs::create_dir(run.directory())?;
        let mut lock = File::create_new(run.directory().join("pid"))?;
        lock.lock()?;
        writeln!(lock, "{}", std::process::id())?;
        counter.set_len(0)?;
        io::Seek::rewind(&mut counter)?;
        writeln!(counter, "{}", run.0)?;
        Ok(RunIdLock { run, _lock: lock })
    }
}

/// All runs that have a scratch directory.
pub fn all() -> io::Result<Vec<RunId>> {
    let mut runs = Vec::new();
    for entry in fs::read_dir(scratch())? {
        let name = entry?.file_name();
        let Some(name) = name.to_str() else { continue };
        runs.extend(RunId::of(name).filter(|run| run.bridge() == name));
    }
    runs.sort();
    Ok(runs)
}

/// Removes everything of runs whose harness does not live any more. Their numbers.
pub async fn clean() -> io::Result<Vec<u32>> {
    let cleaned = tool::aside(leftovers::clean).await?;
    Ok(cleaned.into_iter().map(|(run, _)| run.0).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_lead_back_to_their_run() {
        let run = RunId(207);
        for name in [run.bridge(), run.switch(), run.link(), run.namespace(11), run.tap(0)] {
            assert_eq!(RunId::of(&name), Some(run), "{name}");
            assert!(name.len() < libc::IFNAMSIZ, "{name} is too long for a link");
        }
        assert_eq!((RunId::of("wj.next-0"), RunId::of("eth0")), (None, None));
        assert_eq!(run.address(2), IpAddr::from([10, 143, 0, 3]));
    }

    #[test]
    fn a_locked_number_is_alive_until_it_is_dropped_and_given_once() {
        let one = RunIdLock::acquire().unwrap();
        let two = RunIdLock::acquire().unwrap();
        assert_ne!(one.run.0 % NETWORKS, two.run.0 % NETWORKS);
        let run = one.run;
        assert!(run.is_alive() && two.run.is_alive());
        drop(one);
        assert!(!run.is_alive());
        fs::remove_dir_all(run.directory()).unwrap();
        fs::remove_dir_all(two.run.directory()).unwrap();
    }
}
