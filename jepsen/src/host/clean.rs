//! Removing what runs leave behind, found by its names.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::{Duration, Instant};

use nix::mount::{MntFlags, umount2};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::runs::{MARK, RunId};
use super::{runs, sys, tool};

/// How long a killed process may hold on to what it used.
const LIMIT: Duration = Duration::from_secs(10);

/// What was removed of one run.
#[derive(Debug, Default)]
pub struct Removed {
    /// Processes ended.
    pub processes: usize,
    /// File systems unmounted.
    pub mounts: usize,
    /// Network namespaces and links deleted.
    pub links: usize,
}

/// Removes everything of runs whose harness does not live any more, and says what.
pub fn clean() -> io::Result<Vec<(RunId, Removed)>> {
    let mut runs: BTreeSet<RunId> = runs::all()?.into_iter().collect();
    runs.extend(namespaces()?.iter().chain(&links()?).filter_map(|name| RunId::of(name)));
    runs.retain(|run| !run.is_alive());
    runs.into_iter().map(|run| Ok((run, remove(run)?))).collect()
}

/// Removes everything of a run, its processes first.
pub fn remove(run: RunId) -> io::Result<Removed> {
    // A process that waits for a frozen file system cannot end.
    let mounts = mounts(run)?;
    for (mount, _) in &mounts {
        if let Ok(file) = fs::File::open(mount) {
            let _ = sys::thaw(&file);
        }
    }
    let processes = end_processes(run)?;
    for (mount, image) in &mounts {
        unmount(mount, image.as_deref())?;
    }
    let links = remove_links(run)?;
    match fs::remove_dir_all(run.directory()) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(Removed { processes, mounts: mounts.len(), links }),
    }
}

/// Removes the network of a run.
pub fn remove_network(run: RunId) -> io::Result<()> {
    remove_links(run).map(drop)
}

/// Unmounts a file system as soon as nothing uses it, and waits until its loop device is free.
pub fn unmount(directory: &Path, image: Option<&Path>) -> io::Result<()> {
    let deadline = Instant::now() + LIMIT;
    loop {
        match umount2(directory, MntFlags::UMOUNT_NOFOLLOW) {
            Ok(()) => break,
            Err(_) if Instant::now() < deadline => sleep(Duration::from_millis(10)),
            Err(error) => {
                return Err(io::Error::new(io::Error::from(error).kind(), format!("umount {directory:?}: {error}")));
            }
        }
    }
    // A mount namespace that was made meanwhile has a copy of the mount. Removing the mount point detaches those.
    if fs::remove_dir(directory).is_ok() {
        fs::create_dir(directory)?;
    }
    while image.is_some_and(is_attached) {
        if Instant::now() > deadline {
            return Err(io::Error::new(io::ErrorKind::TimedOut, format!("{directory:?} keeps its loop device")));
        }
        sleep(Duration::from_millis(5));
    }
    Ok(())
}

/// Whether a file is behind a loop device.
fn is_attached(image: &Path) -> bool {
    backing_files().is_ok_and(|files| files.iter().any(|file| file == image))
}

/// The files behind loop devices.
pub fn backing_files() -> io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for device in fs::read_dir("/sys/block")? {
        let text = fs::read_to_string(device?.path().join("loop/backing_file")).unwrap_or_default();
        files.extend((!text.is_empty()).then(|| PathBuf::from(text.trim_end())));
    }
    Ok(files)
}

/// Mounted file systems of a run, the latest first, and the image behind each that has one.
pub fn mounts(run: RunId) -> io::Result<Vec<(PathBuf, Option<PathBuf>)>> {
    let image = |device: &str| {
        let backing = Path::new("/sys/block").join(device).join("loop/backing_file");
        fs::read_to_string(backing).ok().map(|text| PathBuf::from(text.trim_end()))
    };
    Ok(mounts_with_devices(run)?.into_iter().map(|(device, at)| (at, image(&device))).collect())
}

/// The same, with the names of their devices.
pub fn mounts_with_devices(run: RunId) -> io::Result<Vec<(String, PathBuf)>> {
    let directory = run.directory();
    let mut mounts = Vec::new();
    for line in fs::read_to_string("/proc/self/mounts")?.lines() {
        let mut words = line.split(' ');
        let device = words.next().unwrap_or_default();
        let Some(at) = words.next() else { continue };
        if Path::new(at).starts_with(&directory) && Path::new(at) != directory {
            mounts.push((device.trim_start_matches("/dev/").to_owned(), PathBuf::from(at)));
        }
    }
    mounts.reverse();
    Ok(mounts)
}

/// Processes that were started for a run.
pub fn processes(run: RunId) -> io::Result<Vec<Pid>> {
    let mark = format!("{MARK}={}", run.0);
    let mut found = Vec::new();
    for entry in fs::read_dir("/proc")? {
        let entry = entry?;
        let Some(pid) = entry.file_name().to_str().and_then(|name| name.parse().ok()) else { continue };
        let Ok(environment) = fs::read(entry.path().join("environ")) else { continue };
        if environment.split(|byte| *byte == 0).any(|variable| variable == mark.as_bytes()) {
            found.push(Pid::from_raw(pid));
        }
    }
    Ok(found)
}

fn end_processes(run: RunId) -> io::Result<usize> {
    let found = processes(run)?;
    for pid in &found {
        let _ = kill(*pid, Signal::SIGKILL);
    }
    let deadline = Instant::now() + LIMIT;
    // Its environment cannot be read any more of a process that has ended, even if nobody has asked for its status.
    while !processes(run)?.is_empty() && Instant::now() < deadline {
        sleep(Duration::from_millis(5));
    }
    Ok(found.len())
}

fn remove_links(run: RunId) -> io::Result<usize> {
    let own = |names: Vec<String>| names.into_iter().filter(move |name| RunId::of(name) == Some(run));
    let mut lines = String::new();
    let mut count = 0;
    for link in own(links()?) {
        (lines, count) = (lines + &format!("link del {link}\n"), count + 1);
    }
    for space in own(namespaces()?) {
        (lines, count) = (lines + &format!("netns del {space}\n"), count + 1);
    }
    if count > 0 {
        tool::ip(None, &lines)?;
    }
    Ok(count)
}

/// The named network namespaces of this host.
pub fn namespaces() -> io::Result<Vec<String>> {
    names_in(Path::new("/run/netns"))
}

/// The network links of the harness's own namespace.
pub fn links() -> io::Result<Vec<String>> {
    names_in(Path::new("/sys/class/net"))
}

fn names_in(directory: &Path) -> io::Result<Vec<String>> {
    if !directory.exists() {
        return Ok(Vec::new());
    }
    let names = fs::read_dir(directory)?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
    names.collect()
}
