//! Refuses a second process of a peer, such as one that was started on a copy of its data directory.
//!
//! Two processes with one identity would vote twice, and take the lanes from each other. A node that has restarted
//! looks the same at first, except that its old process falls silent. So the new process has to wait while the old one,
//! the *incumbent*, is still heard. It is refused as a duplicate if the incumbent keeps sending heartbeats.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use tonic::Status;
use warren_env::time::Instant;
use warren_proto::ids::NodeId;
use warren_proto::peer::Hello;

use super::{Incompatibility, Inner, Transport};

/// For how long, and how many times, the old process must send heartbeats after the new one has appeared. Delayed
/// heartbeats of a dead process may meet one of these bounds, but not both.
const OVERLAP: Duration = Duration::from_secs(2);
const OVERLAP_BEATS: u64 = 10;
/// A process is remembered and reported for this long after its last attempt.
const MEMORY: Duration = Duration::from_secs(60);

/// The process that has a peer's name, as seen by another that claims it.
#[derive(Debug, Clone, Copy)]
pub(super) enum Incumbent {
    /// There is no other, or it is gone.
    None,
    /// Its control lane has closed.
    Disconnected,
    /// It is suspected, and has been silent for so long.
    Silent(Duration),
    /// It is heard, with the number of its last beat.
    Beating(u64),
}

#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    Admit,
    Wait,
    Refuse,
}

/// The processes that were not admitted, by node and start.
pub(super) type Contenders = BTreeMap<(NodeId, u64), Contender>;

pub(super) struct Contender {
    name: String,
    host: String,
    last_attempt: Instant,
    /// When the contender first met the incumbent, and the number of the incumbent's last beat at that time.
    met: Option<(Instant, u64)>,
    is_duplicate: bool,
}

impl Contender {
    fn attempt(&mut self, incumbent: Incumbent, now: Instant) -> Verdict {
        self.last_attempt = now;
        match incumbent {
            Incumbent::None => Verdict::Admit,
            // Keep refusing a known duplicate, even if the incumbent is silent for a while.
            _ if self.is_duplicate => Verdict::Refuse,
            Incumbent::Silent(silence) if silence < OVERLAP => Verdict::Wait,
            Incumbent::Silent(_) | Incumbent::Disconnected => Verdict::Admit,
            Incumbent::Beating(beat) => {
                let (since, first_beat) = *self.met.get_or_insert((now, beat));
                self.is_duplicate = now.duration_since(since) >= OVERLAP && beat.abs_diff(first_beat) >= OVERLAP_BEATS;
                if self.is_duplicate { Verdict::Refuse } else { Verdict::Wait }
            }
        }
    }
}

impl Inner {
    /// Fails while another process of the node that has proved the secret with `hello` is alive.
    pub(super) fn check_unique(&self, hello: &Hello, remote: Option<SocketAddr>) -> Result<(), Status> {
        let node = NodeId::of_name(&hello.name);
        let detector = self.detectors.lock().get(&node).cloned();
        let Some(detector) = detector else { return Ok(()) };
        let now = Instant::now();
        let incumbent = detector.lock().incumbent(hello.start, now);

        let mut contenders = self.contenders.lock();
        contenders.retain(|_, contender| now.saturating_duration_since(contender.last_attempt) < MEMORY);
        let contender = contenders.entry((node, hello.start)).or_insert_with(|| Contender {
            name: hello.name.clone(),
            host: remote.map(|remote| remote.ip().to_canonical().to_string()).unwrap_or_default(),
            last_attempt: now,
            met: None,
            is_duplicate: false,
        });

        // The verdict counts the incumbent's heartbeats, so it must not be idle.
        if matches!(incumbent, Incumbent::Beating(_)) {
            self.note_traffic();
        }
        let was_known = contender.is_duplicate;
        match contender.attempt(incumbent, now) {
            Verdict::Admit => {
                contenders.remove(&(node, hello.start));
                Ok(())
            }
            Verdict::Wait => Err(Status::unavailable("another process of this node is still connected")),
            Verdict::Refuse => {
                if !was_known {
                    tracing::error!(peer = %hello.name, host = %contender.host, "refused a second process of a peer");
                }
                let reason = format!(
                    "another process runs as node {}; stop it, or give this one a name and data of its own",
                    hello.name
                );
                Err(Status::out_of_range(Incompatibility { code: "duplicate_node", reason }.to_string()))
            }
        }
    }
}

impl Transport {
    /// The name and the IP address of each duplicate that has tried to connect in the last minute.
    pub fn duplicates(&self) -> Vec<(String, String)> {
        let contenders = self.inner.contenders.lock();
        let recent = contenders.values().filter(|one| one.is_duplicate && one.last_attempt.elapsed() < MEMORY);
        recent.map(|one| (one.name.clone(), one.host.clone())).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::Incumbent::{Beating, Disconnected, Silent};
    use super::Verdict::{Admit, Refuse, Wait};
    use super::*;

    /// The verdicts on attempts at these seconds.
    fn verdicts<const N: usize>(attempts: [(u64, Incumbent); N]) -> [Verdict; N] {
        let start = Instant::now();
        let mut contender =
            Contender { name: String::new(), host: String::new(), last_attempt: start, met: None, is_duplicate: false };
        attempts.map(|(second, incumbent)| contender.attempt(incumbent, start + Duration::from_secs(second)))
    }

    #[test]
    fn a_restarted_node_is_admitted_once_its_old_process_is_silent() {
        assert_eq!(verdicts([(0, Beating(5)), (0, Beating(90)), (1, Disconnected)]), [Wait, Wait, Admit]);
        assert_eq!(verdicts([(0, Beating(5)), (9, Beating(5)), (9, Silent(OVERLAP))]), [Wait, Wait, Admit]);
        assert_eq!(verdicts([(0, Silent(OVERLAP / 2)), (1, Silent(OVERLAP))]), [Wait, Admit]);
    }

    #[test]
    fn a_duplicate_is_refused_until_the_other_process_is_gone() {
        let attempts = [(0, Beating(5)), (2, Beating(25)), (4, Silent(OVERLAP)), (4, Incumbent::None)];
        assert_eq!(verdicts(attempts), [Wait, Refuse, Refuse, Admit]);
    }
}
