//! The scans that a backup has open. A node closes a scan that is idle for two minutes, and one round through many
//! queues can take longer, so the waiting scans are renewed.

use std::collections::BTreeSet;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::protocol::answers::QueuePart;
use crate::protocol::{Cursor, Operation};
use crate::{Link, Progress, Result};

/// Short enough for a scan to outlast a few failed renewals.
pub const RENEWAL: Duration = Duration::from_secs(20);
const CANCEL_POLL: Duration = Duration::from_millis(100);
const CURSORS_PER_REQUEST: usize = 8192;

pub struct OpenScans<'a> {
    link: &'a dyn Link,
    progress: &'a Progress,
    /// Sorted by node, so that a renewal takes one request to each.
    waiting: Mutex<BTreeSet<Cursor>>,
}

impl<'a> OpenScans<'a> {
    pub fn new(link: &'a dyn Link, progress: &'a Progress) -> Self {
        OpenScans { link, progress, waiting: Mutex::default() }
    }

    /// Opens a scan, or reads its next page.
    pub fn read(&self, operation: Operation) -> Result<(QueuePart, Bytes)> {
        self.progress.check_cancelled()?;
        if let Operation::Read(cursor) = &operation {
            self.waiting.lock().remove(cursor);
        }
        let (part, page) = self.link.read_queue(operation)?;
        self.add(part.cursor);
        Ok((part, page))
    }

    pub fn add(&self, cursors: impl IntoIterator<Item = Cursor>) {
        self.waiting.lock().extend(cursors);
    }

    /// Does `work`, and then closes the scans that are left. Meanwhile it renews them once per `renewal`.
    pub fn keep_during(&self, renewal: Duration, work: impl FnOnce() -> Result<()>) -> Result<()> {
        let outcome = std::thread::scope(|scope| {
            let (_running, ended) = mpsc::channel::<()>();
            scope.spawn(move || {
                let mut renewed = Instant::now();
                while ended.recv_timeout(CANCEL_POLL) == Err(RecvTimeoutError::Timeout) {
                    if self.progress.check_cancelled().is_err() {
                        // Free the nodes' disks now, since `work` may be stuck in a write.
                        self.close();
                    } else if renewed.elapsed() >= renewal {
                        renewed = Instant::now();
                        self.renew();
                    }
                }
            });
            work()
        });
        self.close();
        outcome
    }

    fn renew(&self) {
        let cursors = Vec::from_iter(self.waiting.lock().iter().copied());
        for some in cursors.chunks(CURSORS_PER_REQUEST) {
            // Ignore a failure. If a scan is lost, its next read says so.
            let _ = self.link.run(Operation::KeepScans(some.to_vec()));
        }
    }

    fn close(&self) {
        let cursors = std::mem::take(&mut *self.waiting.lock());
        for cursor in cursors {
            let _ = self.link.run(Operation::Close(cursor));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Reply, Request};

    const LIMIT: Duration = Duration::from_secs(60);

    fn cursor(id: u64) -> Cursor {
        Cursor { node: 1, id, is_export: false }
    }

    impl Link for mpsc::Sender<Operation> {
        fn call(&self, request: Request) -> Result<Reply, warren_management::Error> {
            self.send(request.operation).unwrap();
            Ok(Reply::new(QueuePart { cursor: Some(cursor(3)), ..QueuePart::default() }))
        }
    }

    #[test]
    fn a_stuck_backup_renews_its_scans_until_it_is_cancelled() {
        let (link, requests) = mpsc::channel::<Operation>();
        let progress = Progress::default();
        let scans = OpenScans::new(&link, &progress);
        scans.add([cursor(1), cursor(2)]);
        scans.read(Operation::Read(cursor(1))).unwrap();

        let mut later = std::iter::from_fn(|| requests.recv_timeout(LIMIT).ok()).skip(1);
        let stuck = || {
            assert!(matches!(later.next(), Some(Operation::KeepScans(kept)) if kept == [cursor(2), cursor(3)]));
            progress.cancel();
            assert!(later.any(|request| matches!(request, Operation::Close(Cursor { id: 3, .. }))));
            Ok(())
        };
        scans.keep_during(Duration::ZERO, stuck).unwrap();
    }
}
