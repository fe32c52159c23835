//! The questions that a login puts to its HTTP or LDAP server in the background, about rights that it uses or has lost.

use std::collections::HashMap;

use parking_lot::Mutex;
use warren_auth::InquiryId;
use warren_env::time::Instant;

/// Whether the holder of a right uses it while the server is asked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Standing {
    /// The right stands until the server refuses it.
    InUse,
    /// The right was refused earlier, and stays so until the server grants it.
    Withdrawn,
}

/// How far the recheck of a right has come.
#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    /// The server has yet to be asked in this review.
    Due,
    Asking,
    Unanswered,
    Granted,
    Refused,
}

struct Recheck {
    state: State,
    /// When the first of the questions was put that the server has left unanswered, over all reviews.
    first_asked_at: Instant,
    /// Whether a holder waits for the right to be granted again.
    is_awaited: bool,
}

/// The rechecks of the current review, and those of earlier reviews that still lack an answer.
#[derive(Default)]
pub(super) struct Rechecks(Mutex<HashMap<InquiryId, Recheck>>);

impl Rechecks {
    /// Whether the holder may use the right now. Calls `ask` once in each review, which must lead to
    /// [`conclude`](Self::conclude).
    pub fn allows(&self, id: InquiryId, standing: Standing, ask: impl FnOnce()) -> bool {
        let mut rechecks = self.0.lock();
        let new = || Recheck { state: State::Due, first_asked_at: Instant::now(), is_awaited: false };
        let recheck = rechecks.entry(id).or_insert_with(new);
        if recheck.state == State::Due {
            recheck.state = State::Asking;
            ask();
        }

        recheck.is_awaited |= standing == Standing::Withdrawn;
        match standing {
            Standing::InUse => recheck.state != State::Refused,
            Standing::Withdrawn => recheck.state == State::Granted,
        }
    }

    /// Records the server's answer, if it gave one. Returns whether that changes what a holder may do.
    pub fn conclude(&self, id: InquiryId, answer: Option<bool>) -> bool {
        let mut rechecks = self.0.lock();
        let Some(recheck) = rechecks.get_mut(&id) else { return false };
        recheck.state = match answer {
            Some(true) => State::Granted,
            Some(false) => State::Refused,
            None => State::Unanswered,
        };
        answer.is_some_and(|is_granted| !is_granted || recheck.is_awaited)
    }

    /// Has every right asked for again. Returns since when the server has left a question unanswered, if it has.
    pub fn begin_review(&self) -> Option<Instant> {
        let mut rechecks = self.0.lock();
        rechecks.retain(|_, recheck| match recheck.state {
            // Keep the questions that are still open, so that they do not pile up at a slow server.
            State::Asking => true,
            State::Unanswered => {
                recheck.state = State::Due;
                true
            }
            // A right that is still due has had no holder during a whole review.
            State::Due | State::Granted | State::Refused => false,
        });
        rechecks.values().map(|recheck| recheck.first_asked_at).min()
    }

    /// Forgets the server's answers, but not how long it has been silent.
    pub fn forget_answers(&self) {
        self.0.lock().retain(|_, recheck| !matches!(recheck.state, State::Granted | State::Refused));
    }

    /// Whether the server has yet to answer a question.
    #[cfg(test)]
    pub fn is_asking(&self) -> bool {
        self.0.lock().values().any(|recheck| recheck.state == State::Asking)
    }
}
