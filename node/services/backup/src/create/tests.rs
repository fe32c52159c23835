//! Backups of a model cluster, whose one message is dead-lettered into a new queue between any two requests.

use std::collections::BTreeMap;
use std::fs;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Condvar, Mutex};
use warren_management::Code;

use super::*;
use crate::format::manifest::{DEFINITIONS, FORMAT_FILES};
use crate::format::page::CONCURRENT_PAGES;
use crate::protocol::Cursor;
use crate::protocol::answers::{Done, Drains, Leased, Moves, QueuePart, Survey};
use crate::store::Directory;
use crate::window::WINDOW_BYTES;
use crate::{Archive, QueueName, Reply, Request, Status};

/// The reply of a cluster that has leases, and neither shovels nor deleted queues.
fn idle(operation: &Operation) -> Reply {
    match operation {
        Operation::Survey => Reply::new(Survey { has_warren_0_8: true, ..Survey::default() }),
        Operation::Moves => Reply::new(Moves { moves: Some(BTreeMap::new()), ..Moves::default() }),
        Operation::Drains => Reply::new(Drains::default()),
        _ => Reply::new(Done {}),
    }
}

fn scanned(has_message: bool) -> Reply {
    Reply::new(QueuePart { messages: has_message.into(), ..QueuePart::default() })
}

struct ModelQueue {
    is_leased: bool,
    /// It has the message, or retains it under its lease.
    lists_message: bool,
}

struct Model {
    /// Each is named by its index, and the last one has the message.
    queues: Vec<ModelQueue>,
    requests: usize,
    /// The requests before which the message moves.
    moves_at: Vec<usize>,
    /// The request from which on the queues have a dead-letter exchange.
    policy_at: usize,
}

impl Model {
    fn queue(&mut self, queue: &QueueName) -> &mut ModelQueue {
        &mut self.queues[queue.name.parse::<usize>().unwrap()]
    }

    fn serve(&mut self, operation: Operation) -> Reply {
        self.requests += 1;
        if self.moves_at.contains(&self.requests) {
            let source = self.queues.last_mut().unwrap();
            source.lists_message = source.is_leased;
            self.queues.push(ModelQueue { is_leased: false, lists_message: true });
        }

        match operation {
            Operation::Catalog | Operation::Queues => {
                let passes_on = self.requests >= self.policy_at;
                let entry = |index: usize| QueueEntry { name: index.to_string(), passes_on, ..QueueEntry::default() };
                let queues = (0..self.queues.len()).map(entry).collect();
                Reply::new(CatalogPart { queues, definitions: "{}".to_owned(), ..CatalogPart::default() })
            }
            Operation::Lease { queue, ttl_ms, .. } => {
                let unbroken = std::mem::replace(&mut self.queue(&queue).is_leased, ttl_ms > 0);
                Reply::new(Leased { unbroken })
            }
            Operation::Scan { queue, .. } => scanned(self.queue(&queue).lists_message),
            other => idle(&other),
        }
    }
}

impl Link for Mutex<Model> {
    fn call(&self, request: Request) -> Result<Reply, warren_management::Error> {
        Ok(self.lock().serve(request.operation))
    }
}

/// Returns whether the backup has the message, and whether it warned.
fn back_up(moves_at: Vec<usize>, policy_at: usize) -> (bool, bool) {
    let queues = vec![ModelQueue { is_leased: false, lists_message: true }];
    let model = Mutex::new(Model { queues, requests: 0, moves_at, policy_at });
    let directory = tempfile::tempdir().unwrap();
    let progress = Progress::default();
    create(&model, &*Directory::at(directory.path()), &CreateOptions::default(), &progress).unwrap();

    assert!(model.lock().queues.iter().all(|queue| !queue.is_leased));
    assert_eq!(fs::read(directory.path().join(DEFINITIONS)).unwrap(), b"{}");
    Archive::open(Directory::at(directory.path())).unwrap().verify(&Progress::default()).unwrap();
    let status = progress.status();
    (status.messages > 0, !status.warnings.is_empty())
}

#[test]
fn a_message_that_moves_into_new_queues_is_in_the_backup() {
    for first in 1..12 {
        for second in first..first + 4 {
            assert_eq!(back_up(vec![first, second], 0), (true, false), "moves at {first} and {second}");
        }
    }
}

#[test]
fn a_backup_warns_if_a_new_policy_makes_it_miss_a_message() {
    for at in 1..12 {
        assert_ne!(back_up(vec![at], at), (false, false), "the policy comes at {at}");
    }
}

/// A queue that dead-letters its one message and is deleted, between any two requests. The message takes two more
/// requests to reach the other queue, which comes first in the catalog.
struct Departure {
    requests: usize,
    deleted_at: usize,
    is_origin: bool,
}

impl Link for Mutex<Departure> {
    fn call(&self, request: Request) -> Result<Reply, warren_management::Error> {
        let mut model = self.lock();
        model.requests += 1;
        let is_deleted = model.requests >= model.deleted_at;
        let has_arrived = model.requests >= model.deleted_at + 2;

        Ok(match request.operation {
            Operation::Catalog | Operation::Queues => {
                let entry = |name: &str| QueueEntry { name: name.to_owned(), passes_on: true, ..QueueEntry::default() };
                let mut queues = vec![entry("dead")];
                queues.extend((!is_deleted).then(|| QueueEntry { is_origin: model.is_origin, ..entry("brief") }));
                Reply::new(CatalogPart { queues, ..CatalogPart::default() })
            }
            Operation::Lease { queue, .. } | Operation::Scan { queue, .. } if queue.name == "brief" && is_deleted => {
                return Err(warren_management::Error::new(Code::NotFound, "no queue"));
            }
            Operation::Lease { .. } => Reply::new(Leased { unbroken: true }),
            Operation::Scan { queue, .. } => scanned(queue.name == "brief" || has_arrived),
            Operation::Drains => Reply::new(Drains { is_draining: is_deleted && !has_arrived, ..Drains::default() }),
            other => idle(&other),
        })
    }
}

#[test]
fn the_deletion_of_a_queue_draws_a_warning_only_if_others_can_pass_messages_to_it() {
    for deleted_at in 1..16 {
        for is_origin in [true, false] {
            let model = Mutex::new(Departure { requests: 0, deleted_at, is_origin });
            let directory = tempfile::tempdir().unwrap();
            let progress = Progress::default();
            create(&model, &*Directory::at(directory.path()), &CreateOptions::default(), &progress).unwrap();

            let Status { messages, warnings, .. } = progress.status();
            let is_whole = messages > 0 && warnings.is_empty();
            let is_named =
                warnings.iter().any(|warning| warning.contains("'brief'") && warning.contains("was deleted"));
            assert!(is_whole || (is_named && !is_origin), "deleted at {deleted_at}: {messages}, {warnings:?}");
        }
    }
}

#[test]
fn a_backup_warns_if_new_sources_never_stop_coming() {
    let (_, has_warned) = back_up((1..1000).collect(), 0);
    assert!(has_warned);
}

/// Four queues with one page each, which alone fills the window.
struct LargePages<'a> {
    store: &'a dyn Store,
    page: Bytes,
    largest: Option<u64>,
    /// For each page that was read, how many had been stored by then.
    stored_before: Mutex<Vec<usize>>,
}

impl Link for LargePages<'_> {
    fn call(&self, request: Request) -> Result<Reply, warren_management::Error> {
        Ok(match request.operation {
            Operation::Catalog | Operation::Queues => {
                let queues = (0..4).map(|index| QueueEntry { name: index.to_string(), ..QueueEntry::default() });
                Reply::new(CatalogPart { queues: queues.collect(), ..CatalogPart::default() })
            }
            Operation::Scan { .. } => {
                let cursor = Some(Cursor { node: 1, id: 1, is_export: false });
                Reply::new(QueuePart { cursor, largest: self.largest, ..QueuePart::default() })
            }
            Operation::Read(_) => {
                let files = fs::read_dir(self.store.address()).unwrap().flatten();
                let pages = files.filter(|file| file.metadata().unwrap().len() > self.page.len() as u64);
                self.stored_before.lock().push(pages.count());
                Reply::with_page(QueuePart::default(), self.page.clone())
            }
            other => idle(&other),
        })
    }
}

#[test]
fn a_large_page_is_stored_before_the_next_is_read_and_comes_back_whole() {
    for largest in [None, Some(WINDOW_BYTES as u64)] {
        let directory = tempfile::tempdir().unwrap();
        let store = Directory::at(directory.path());
        let cluster =
            LargePages { store: &*store, page: vec![7; WINDOW_BYTES].into(), largest, stored_before: Mutex::default() };
        create(&cluster, &*store, &CreateOptions::default(), &Progress::default()).unwrap();
        assert_eq!(*cluster.stored_before.lock(), [0, 1, 2, 3]);

        let archive = Archive::open(Arc::clone(&store)).unwrap();
        let mut pages = Vec::new();
        let mut keep = |_: u64, page: Bytes| {
            pages.push(page);
            Ok(())
        };
        archive.read(&archive.manifest.queues[0].pages(), &mut keep).unwrap();
        assert!(pages == [cluster.page.clone()]);
    }
}

/// Queues of small messages, none of which answers a read before all have got one.
#[derive(Default)]
struct SmallPages {
    reads: Mutex<usize>,
    arrived: Condvar,
}

impl Link for SmallPages {
    fn call(&self, request: Request) -> Result<Reply, warren_management::Error> {
        Ok(match request.operation {
            Operation::Catalog | Operation::Queues => {
                let entry = |index: usize| QueueEntry { name: index.to_string(), ..QueueEntry::default() };
                Reply::new(CatalogPart { queues: (0..CONCURRENT_PAGES).map(entry).collect(), ..CatalogPart::default() })
            }
            Operation::Scan { .. } => {
                let cursor = Some(Cursor { node: 1, id: 1, is_export: false });
                Reply::new(QueuePart { cursor, largest: Some(50_000), ..QueuePart::default() })
            }
            Operation::Read(_) => {
                let mut reads = self.reads.lock();
                *reads += 1;
                self.arrived.notify_all();
                self.arrived.wait_while_for(&mut reads, |reads| *reads < CONCURRENT_PAGES, Duration::from_secs(30));
                scanned(*reads == CONCURRENT_PAGES)
            }
            other => idle(&other),
        })
    }
}

#[test]
fn queues_of_small_messages_are_read_at_the_same_time() {
    let directory = tempfile::tempdir().unwrap();
    let progress = Progress::default();
    create(&SmallPages::default(), &*Directory::at(directory.path()), &CreateOptions::default(), &progress).unwrap();
    assert_eq!(progress.status().messages, CONCURRENT_PAGES as u64);
}

/// A stream whose retention overtakes its copy.
struct Trimmed;

impl Link for Trimmed {
    fn call(&self, request: Request) -> Result<Reply, warren_management::Error> {
        Ok(match request.operation {
            Operation::Catalog | Operation::Queues => {
                Reply::new(CatalogPart { queues: vec![QueueEntry::default()], ..CatalogPart::default() })
            }
            Operation::Scan { .. } => {
                Reply::new(QueuePart { notices: vec!["gone".to_owned()], ..QueuePart::default() })
            }
            other => idle(&other),
        })
    }
}

#[test]
fn what_a_streams_retention_removes_is_a_notice() {
    let directory = tempfile::tempdir().unwrap();
    let progress = Progress::default();
    create(&Trimmed, &*Directory::at(directory.path()), &CreateOptions::default(), &progress).unwrap();
    crate::export(&Trimmed, &QueueName::default(), &Default::default(), &mut std::io::sink(), &progress).unwrap();
    // A restore begins with this step too.
    let archive = Archive::open(Directory::at(directory.path())).unwrap();
    archive.warn_of_gaps(&archive.manifest.queues, &progress);

    let Status { notices, warnings, .. } = progress.status();
    assert_eq!((notices.len(), warnings.len()), (3, 0));
}

#[test]
fn a_directory_gets_format_2_and_format_1_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    let store = Directory::at(directory.path());
    let options = CreateOptions { format: Some(FORMAT_FILES), ..CreateOptions::default() };
    assert!(matches!(create(&Trimmed, &*store, &options, &Progress::default()), Err(Error::InvalidFormat)));

    create(&Trimmed, &*store, &CreateOptions::default(), &Progress::default()).unwrap();
    assert_eq!(Archive::open(store).unwrap().manifest.format, FORMAT_OBJECTS);
}

/// A cluster whose survey reports no feature flags.
struct Outdated;

impl Link for Outdated {
    fn call(&self, _: Request) -> Result<Reply, warren_management::Error> {
        Ok(Reply::new(Done {}))
    }
}

#[test]
fn a_cluster_that_cannot_make_a_consistent_cut_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    let outcome = create(&Outdated, &*Directory::at(directory.path()), &CreateOptions::default(), &Progress::default());
    assert!(matches!(outcome, Err(Error::ClusterTooOld)));
}
