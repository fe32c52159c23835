use std::io::{ErrorKind, Write};
use std::path::Path;
use std::sync::Arc;

use warren_env::simulation::{Entered, Host};

use super::Disk;
use super::inode::SECTOR_BYTES;
use crate::{self as fs, File};

fn boot() -> (Arc<Disk>, Entered) {
    let host = Host::new(1);
    (host.device(), host.enter())
}

#[test]
fn it_behaves_like_a_real_disk() {
    let real = tempfile::tempdir().unwrap();
    let _entered = boot();
    fs::create_dir_all(real.path()).unwrap();
    crate::tests::files_and_directories(real.path());
    crate::tests::refusals(real.path());
    crate::tests::quarantine(real.path());
    assert_eq!(std::fs::read_dir(real.path()).unwrap().count(), 0);
}

#[test]
fn a_crash_loses_what_was_written_since_the_last_sync() {
    let (disk, _entered) = boot();
    let mut file = File::create("/log").unwrap();
    fs::sync_dir("/").unwrap();
    file.write_all(b"one two").unwrap();
    file.sync_data().unwrap();
    file.write_all_at(b"TWO", 4).unwrap();
    assert!(disk.is_dirty(Path::new("/log")));
    file.sync_data().unwrap();
    assert!(!disk.is_dirty(Path::new("/log")));
    file.set_len(2).unwrap();
    file.write_all(b" three").unwrap();
    disk.crash();
    assert!(file.write_all(b"late").is_err() && file.sync_all().is_err());
    assert_eq!(fs::read("/log").unwrap(), b"one TWO");
}

#[test]
fn a_torn_crash_spares_what_was_synced_and_can_leave_a_hole_before_what_it_keeps() {
    const SYNCED: usize = 700;
    let has_hole = |seed: u64| {
        let host = Host::new(seed);
        let _entered = host.enter();
        let mut file = File::create("/log").unwrap();
        file.write_all(&[1; SYNCED]).unwrap();
        file.sync_data().unwrap();
        fs::sync_dir("/").unwrap();
        file.write_all(&[2; 8 * SECTOR_BYTES]).unwrap();
        host.device::<Disk>().crash_torn();

        let content = fs::read("/log").unwrap();
        assert_eq!(content[..SYNCED], [1; SYNCED]);
        assert!(content.chunks(SECTOR_BYTES).skip(2).all(|sector| sector.iter().all(|byte| *byte == sector[0])));
        content.array_windows().any(|pair| *pair == [0, 2])
    };
    let holes = (0..40).filter(|seed| has_hole(*seed)).count();
    assert!((1..40).contains(&holes), "{holes}");
}

#[test]
fn a_crash_undoes_changes_to_a_directory_since_its_last_sync() {
    let (disk, _entered) = boot();
    fs::create_dir_all("/data").unwrap();
    fs::sync_dir("/data/..").unwrap();
    fs::replace(Path::new("/data/moved"), b"a").unwrap();
    fs::replace(Path::new("/data/deleted"), b"b").unwrap();
    fs::rename("/data/moved", "/data/elsewhere").unwrap();
    fs::remove_file("/data/deleted").unwrap();
    File::create("/data/synced-without-its-name").unwrap().sync_all().unwrap();
    disk.crash();
    let names: Vec<_> = fs::read_dir("/data").unwrap().map(|entry| entry.unwrap().file_name()).collect();
    assert_eq!(names, ["deleted", "moved"]);
    assert_eq!(fs::read("/data/deleted").unwrap(), b"b");
}

#[test]
fn a_synced_name_does_not_save_the_content() {
    let (disk, _entered) = boot();
    fs::write("/file", "content").unwrap();
    fs::sync_dir("/").unwrap();
    disk.crash();
    assert_eq!(fs::read("/file").unwrap(), b"");
}

#[test]
fn a_replacement_is_durable_and_one_that_fails_changes_nothing() {
    let (disk, _entered) = boot();
    let path = Path::new("node.json");
    fs::replace(path, b"first").unwrap();
    fs::replace(path, b"second").unwrap();
    disk.set_limit(Some(8));
    assert!(fs::replace(path, b"third").is_err());
    disk.crash();
    assert_eq!(fs::read(path).unwrap(), b"second");
}

#[test]
fn a_full_disk_refuses_growth_until_the_last_name_of_a_file_is_deleted() {
    let (disk, _entered) = boot();
    disk.set_limit(Some(10));
    fs::write("/a", [0; 7]).unwrap();
    fs::hard_link("/a", "/b").unwrap();
    assert_eq!(fs::free_space("/").unwrap(), 3);
    fs::remove_file("/a").unwrap();
    assert_eq!(fs::write("/c", [0; 4]).unwrap_err().kind(), ErrorKind::StorageFull);
    File::options().write(true).open("/b").unwrap().write_all(&[1; 7]).unwrap();
    fs::remove_file("/b").unwrap();
    fs::write("/c", [0; 10]).unwrap();
    assert_eq!(fs::free_space("/").unwrap(), 0);
}

#[test]
fn charges_take_the_same_space_as_files() {
    let (disk, _entered) = boot();
    disk.set_limit(Some(10));
    disk.charge(Path::new("/database"), 6);
    fs::write("/a", [0; 3]).unwrap();
    assert_eq!((fs::free_space("/").unwrap(), fs::total_space("/").unwrap()), (1, 10));
    assert_eq!(fs::write("/b", [0; 2]).unwrap_err().kind(), ErrorKind::StorageFull);
    disk.charge(Path::new("/database"), 5);
    fs::write("/b", [0; 2]).unwrap();
}

#[test]
fn each_host_has_its_own_disk() {
    let _first = boot();
    fs::write("/file", "").unwrap();
    let second = boot();
    assert!(!fs::exists("/file"));
    drop(second);
    assert!(fs::exists("/file"));
}
