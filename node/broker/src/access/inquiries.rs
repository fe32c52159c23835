//! Lets code that cannot wait, such as the routing of a message, have its checks answered by a server.
//!
//! Each run of that code is an *attempt*. Its checks record the questions that a server still has to answer. The caller
//! waits for the answers, and then makes another attempt.
//!
//! A permission that the publisher already uses stands while the server does not answer, until that
//! [silence](super::review::Silence) ends the login.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use tokio::task::JoinSet;
use warren_auth::{Decision, Inquiry, InquiryId};
use warren_env::time::Instant;

use super::Principal;
use super::review::{self, Silence};

/// The permissions in use that outlast an outage. It exceeds the routes that a frontend caches for one publisher.
const MAX_IN_USE: usize = 32;

/// `None` for a question that the server has not answered.
type Answers = HashMap<InquiryId, Option<bool>>;

/// The permission questions of a publisher. Nothing is allocated if the node decides the user's rights itself.
pub(crate) struct Inquiries(Option<Box<Remote>>);

#[derive(Default)]
struct Remote {
    /// The questions and answers of the current operation, if it has any.
    operation: Option<Box<State>>,
    /// The permissions that were granted, least recently checked first.
    in_use: VecDeque<Grant>,
    /// Until when the permissions in use stand without a question, because the server did not answer. A silent server
    /// would otherwise hold up every message.
    outage_until: Option<Instant>,
    silence: Arc<Silence>,
}

/// The permission to write to an exchange, or to use a routing key on it.
struct Grant {
    exchange: Box<str>,
    key: Option<Box<[u8]>>,
    /// When the server first left a question about this permission unanswered. An answer clears the time.
    unanswered_since: Option<Instant>,
}

/// What has become of a question to the server.
enum Outcome {
    Answered(bool),
    Unanswered,
    /// The question has yet to be asked.
    Open,
}

#[derive(Default)]
struct State {
    /// The questions from the latest attempt that a server has to answer.
    open: Vec<Inquiry>,
    /// The task that asks the server, if one is running. It survives a cancelled wait, so that the operation keeps its
    /// place in the server's line.
    asking: JoinSet<Answers>,
    /// The server's answers, kept until the operation ends. The login's cache cannot replace them: it stores no
    /// refusals, and may lack room for all the grants.
    answers: Answers,
}

impl Inquiries {
    pub fn new(user: &Principal) -> Self {
        Inquiries(user.silence.clone().map(|silence| Box::new(Remote { silence, ..Remote::default() })))
    }

    /// Whether the user may write to `exchange`, or use `key` on it. Returns `None` and records the question if a
    /// server has yet to answer it.
    #[inline]
    pub fn decide(&mut self, decision: Decision, exchange: &str, key: Option<&[u8]>) -> Option<bool> {
        match &mut self.0 {
            None => Some(matches!(decision, Decision::Known(true))),
            Some(remote) => remote.decide(decision, exchange, key),
        }
    }

    /// Begins an attempt, and forgets the open questions of the previous one.
    #[inline]
    pub fn begin(&mut self) {
        if let Some(state) = self.operation() {
            state.open.clear();
        }
    }

    /// Ends an attempt. If no question is open, the operation is over and its answers are dropped.
    #[inline]
    pub fn end(&mut self) {
        if let Some(remote) = &mut self.0 {
            remote.operation.take_if(|state| state.open.is_empty());
        }
    }

    /// Whether the latest attempt left a question open that has not been answered since.
    #[inline]
    pub fn are_open(&self) -> bool {
        let state = self.0.as_ref().and_then(|remote| remote.operation.as_ref());
        state.is_some_and(|state| !state.open.is_empty() || !state.asking.is_empty())
    }

    /// Waits for the answers. Cancel safe.
    pub async fn ask(&mut self) {
        let Some(state) = self.operation() else { return };
        if state.asking.is_empty() {
            state.asking.spawn(ask_in_order(std::mem::take(&mut state.open)));
        }
        if let Some(Ok(answers)) = state.asking.join_next().await {
            state.answers.extend(answers);
        }
        state.open.clear();
    }

    #[inline]
    fn operation(&mut self) -> Option<&mut State> {
        self.0.as_mut()?.operation.as_deref_mut()
    }
}

impl Remote {
    fn decide(&mut self, decision: Decision, exchange: &str, key: Option<&[u8]>) -> Option<bool> {
        let used = self.in_use.iter().rposition(|grant| *grant.exchange == *exchange && grant.key.as_deref() == key);
        let outcome = match decision {
            Decision::Known(allowed) => Outcome::Answered(allowed),
            Decision::Open(inquiry) => self.outcome_of(inquiry, used.is_some()),
        };
        let (allowed, unanswered_since) = match (outcome, used) {
            (Outcome::Open, _) => return None,
            (Outcome::Answered(allowed), _) => (allowed, None),
            (Outcome::Unanswered, None) => (false, None),
            (Outcome::Unanswered, Some(at)) => {
                let since = self.in_use[at].unanswered_since.unwrap_or_else(Instant::now);
                self.silence.note_unanswered(since);
                (true, Some(since))
            }
        };

        let grant = used.and_then(|at| self.in_use.remove(at));
        if allowed {
            if self.in_use.len() == MAX_IN_USE {
                self.in_use.pop_front();
            }
            self.in_use.push_back(match grant {
                Some(grant) => Grant { unanswered_since, ..grant },
                None => Grant { exchange: exchange.into(), key: key.map(Box::from), unanswered_since },
            });
        } else {
            // One refusal ends the operation, even if other questions are still open.
            self.operation = None;
        }
        Some(allowed)
    }

    /// Records the question if it has yet to be asked.
    fn outcome_of(&mut self, inquiry: Inquiry, is_in_use: bool) -> Outcome {
        let state = self.operation.get_or_insert_default();
        match state.answers.get(&inquiry.id()) {
            Some(&Some(allowed)) => Outcome::Answered(allowed),
            Some(None) => {
                self.outage_until = Some(Instant::now() + review::INTERVAL);
                Outcome::Unanswered
            }
            None if is_in_use && self.outage_until.is_some_and(|until| Instant::now() < until) => Outcome::Unanswered,
            None => {
                state.open.push(inquiry);
                Outcome::Open
            }
        }
    }
}

/// Asks one question at a time, so that a message with many keys takes only one turn, and stops at the first
/// that is not granted.
async fn ask_in_order(inquiries: Vec<Inquiry>) -> Answers {
    let mut answers = Answers::new();
    for inquiry in inquiries {
        if let Entry::Vacant(answer) = answers.entry(inquiry.id())
            && *answer.insert(inquiry.renew().await) != Some(true)
        {
            break;
        }
    }
    answers
}
