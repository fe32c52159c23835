//! Schedules the reviews of a login whose rights an HTTP or LDAP server decides.
//!
//! Such a server announces no changes. A *review* therefore raises the login's revision at intervals. The connection
//! then rechecks its consumers in the background, and its publishers check again at their next message.
//!
//! A permission in use stands while the server does not answer, but only for [`MAX_SILENCE`].

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use warren_auth::SESSION_CACHE_TTL;
use warren_env::time::Instant;

use super::Principal;

/// The time between reviews. It exceeds the time for which a grant is remembered, so that each review reaches the
/// server.
pub(super) const INTERVAL: Duration = SESSION_CACHE_TTL.saturating_add(Duration::from_secs(5));

/// How long a server may leave a question about a permission in use unanswered before the connection is closed. It
/// outlasts a restart or a deployment of that server, during which no client could connect again.
pub(super) const MAX_SILENCE: Duration = Duration::from_secs(600);

/// Whether a login's server has been silent for [`MAX_SILENCE`], which ends the login for good.
#[derive(Default)]
pub(super) struct Silence(AtomicBool);

impl Silence {
    /// Records that a question has had no answer since `first_asked_at`.
    pub fn note_unanswered(&self, first_asked_at: Instant) {
        if first_asked_at.elapsed() >= MAX_SILENCE {
            self.0.store(true, Ordering::Relaxed);
        }
    }

    pub fn has_lasted_too_long(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

/// When a login's next review is due.
pub(super) struct Reviews {
    due: Instant,
}

impl Reviews {
    /// The schedule of a new connection, or `None` if the node decides the user's rights itself. Its phase is random,
    /// so that connections that were opened together do not ask the server together.
    pub fn of(user: &Principal) -> Option<Self> {
        let phase = || Duration::from_millis(warren_env::random::id() % INTERVAL.as_millis() as u64);
        user.has_remote_authority().then(|| Reviews { due: Instant::now() + INTERVAL + phase() })
    }

    pub fn due(&self) -> Instant {
        self.due
    }

    /// Begins a review if one is due.
    pub fn begin_if_due(&mut self, user: &Principal) {
        let now = Instant::now();
        if self.due <= now {
            user.begin_review();
        }
        // Keep the phase, or a stall of the node would align all its connections.
        while self.due <= now {
            self.due += INTERVAL;
        }
    }
}
