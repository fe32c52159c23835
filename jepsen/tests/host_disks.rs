//! Disks that lose power, stand still and are full, with programs that use them.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::Path;
use std::process::{Command, Output};
use std::sync::Arc;
use std::time::{Duration, Instant};

use warren_jepsen::host::directory::DirectoryDisk;
use warren_jepsen::host::image::{FileSystem, ImageDisk};
use warren_jepsen::host::runs::RunIdLock;
use warren_jepsen::host::{Ability, Disk, DiskFault, clean, fault};

/// Removes everything of a run at the end of a test, even if it fails.
struct Run(RunIdLock);

impl Run {
    fn new() -> Run {
        Run(RunIdLock::acquire().unwrap())
    }

    fn library(&self) -> Arc<Path> {
        fault::compile(&self.0.run.directory()).unwrap().into()
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        clean::remove(self.0.run).unwrap();
    }
}

fn write(path: &Path, text: &str, sync: bool) -> io::Result<()> {
    let mut file = File::create(path)?;
    file.write_all(text.as_bytes())?;
    if sync {
        file.sync_all()?;
        File::open(path.parent().unwrap())?.sync_all()?;
    }
    Ok(())
}

async fn loses_what_was_not_synced(system: FileSystem) {
    let run = Run::new();
    let disk = ImageDisk::create(run.0.run, 0, system, None).unwrap();
    for round in 0..3 {
        let kept = disk.directory().join(format!("kept-{round}"));
        let lost = disk.directory().join(format!("lost-{round}"));
        write(&kept, "synced", true).unwrap();
        write(&lost, "not synced", false).unwrap();
        File::options().append(true).open(&kept).unwrap().write_all(b", and more").unwrap();
        // A process that holds files open until it is killed.
        let mut holder = Command::new("sleep").arg("60").current_dir(disk.directory()).spawn().unwrap();
        disk.power_off().await.unwrap();
        assert!(write(&disk.directory().join("late"), "x", true).is_err());
        holder.kill().unwrap();
        holder.wait().unwrap();
        disk.power_on().await.unwrap();
        assert_eq!(fs::read_to_string(&kept).unwrap(), "synced", "{system:?}");
        assert!(!fs::read_to_string(&lost).is_ok_and(|text| !text.trim_matches('\0').is_empty()), "{system:?}");
    }
    let files = fs::read_dir(disk.directory()).unwrap().count();
    assert!(files >= 3);
    disk.wipe().await.unwrap();
    disk.power_off().await.unwrap();
    disk.power_on().await.unwrap();
    assert_eq!(fs::read_dir(disk.directory()).unwrap().count(), 0, "what was wiped is back");
    disk.close().await.unwrap();
    assert_eq!(clean::mounts(run.0.run).unwrap(), []);
}

#[tokio::test(flavor = "multi_thread")]
async fn ext4_without_power_keeps_what_was_synced_and_nothing_else() {
    loses_what_was_not_synced(FileSystem::Ext4).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn xfs_without_power_keeps_what_was_synced_and_nothing_else() {
    loses_what_was_not_synced(FileSystem::Xfs).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_frozen_disk_makes_writers_wait_and_a_full_one_refuses_them() {
    let run = Run::new();
    for (node, system) in [(0, FileSystem::Ext4), (1, FileSystem::Xfs)] {
        let disk = ImageDisk::create(run.0.run, node, system, None).unwrap();
        let file = disk.directory().join("file");
        disk.freeze().await.unwrap();
        let late = file.clone();
        let writer = std::thread::spawn(move || write(&late, "text", true));
        tokio::time::sleep(Duration::from_millis(700)).await;
        assert!(!writer.is_finished());
        disk.thaw().await.unwrap();
        writer.join().unwrap().unwrap();

        let used = disk.used().unwrap();
        let began = Instant::now();
        disk.fill().await.unwrap();
        println!("{system:?}: filling took {:?}", began.elapsed());
        let error = write(&disk.directory().join("more"), &"x".repeat(100_000), true).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::StorageFull);
        let grown = disk.used().unwrap().saturating_sub(used);
        assert!(grown < 4 << 20, "{grown} bytes of ballast are counted");
        disk.release().await.unwrap();
        write(&disk.directory().join("more"), &"x".repeat(100_000), true).unwrap();
        // One that nobody thaws is removed all the same.
        disk.freeze().await.unwrap();
    }
}

/// A program that writes and syncs a file on the disk.
fn sync_on(disk: &dyn Disk) -> (Output, Duration) {
    let mut command = Command::new("dd");
    command.args(["if=/dev/zero", "bs=512", "count=1", "conv=fdatasync"]);
    command.arg(format!("of={}", disk.directory().join("synced").display()));
    disk.enter(&mut command);
    let began = Instant::now();
    (command.output().unwrap(), began.elapsed())
}

async fn syncs_are_slow_or_fail_once(disk: &dyn Disk) {
    let (output, took) = sync_on(disk);
    assert!(output.status.success(), "{output:?} {took:?}");
    disk.set_fault(Some(DiskFault::SlowSync(Duration::from_millis(400)))).await.unwrap();
    let (output, took) = sync_on(disk);
    assert!(output.status.success() && took >= Duration::from_millis(400), "{output:?} {took:?}");
    disk.set_fault(Some(DiskFault::FailNextSync)).await.unwrap();
    assert!(disk.fault_is_pending());
    let (output, _) = sync_on(disk);
    assert!(String::from_utf8_lossy(&output.stderr).contains("Input/output error"), "{output:?}");
    assert!(!disk.fault_is_pending());
    let (output, took) = sync_on(disk);
    assert!(output.status.success(), "{output:?} {took:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn syncs_are_slow_or_fail_once_as_the_library_is_told() {
    let run = Run::new();
    let disk = DirectoryDisk::create(run.0.run, &run.0.run.directory(), 0, Some(run.library())).unwrap();
    syncs_are_slow_or_fail_once(&disk).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn ext4_syncs_are_slow_or_fail_once_as_the_library_is_told() {
    let run = Run::new();
    let disk = ImageDisk::create(run.0.run, 1, FileSystem::Ext4, Some(run.library())).unwrap();
    syncs_are_slow_or_fail_once(&disk).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_directory_is_full_and_stands_still_for_those_that_use_it() {
    let run = Run::new();
    let disk = DirectoryDisk::create(run.0.run, &run.0.run.directory(), 0, Some(run.library())).unwrap();
    assert!(disk.can(Ability::Fill) && disk.can(Ability::Freeze) && !disk.can(Ability::PowerLoss));
    disk.fill().await.unwrap();
    let (output, _) = sync_on(&disk);
    assert!(String::from_utf8_lossy(&output.stderr).contains("No space left"), "{output:?}");
    disk.release().await.unwrap();
    disk.freeze().await.unwrap();
    let syncing = std::thread::scope(|scope| {
        let syncing = scope.spawn(|| sync_on(&disk));
        std::thread::sleep(Duration::from_millis(500));
        assert!(!syncing.is_finished());
        fs::remove_file(run.0.run.directory().join("n1.fault")).unwrap();
        syncing.join().unwrap()
    });
    assert!(syncing.0.status.success());
    assert_eq!(disk.used().unwrap(), 512);
    disk.wipe().await.unwrap();
    assert_eq!(disk.used().unwrap(), 0);
    let without = DirectoryDisk::create(run.0.run, &run.0.run.directory(), 1, None).unwrap();
    assert!(!without.can(Ability::SlowSync) && without.fill().await.is_err());
}
