//! Lets code that cannot wait, such as the routing of a message, have its checks answered by a server.
//!
//! Each run of that code is an *attempt*. Its checks record the questions that a server still has to answer. The caller
//! waits for the answers, and then makes another attempt.

use std::collections::HashMap;
use std::collections::hash_map::Entry;

use tokio::task::JoinSet;
use warren_auth::{Decision, Inquiry, InquiryId};

type Answers = HashMap<InquiryId, bool>;

/// The permission questions of one operation. Nothing is allocated if the node decides the user's rights itself.
#[derive(Default)]
pub(crate) struct Inquiries(Option<Box<State>>);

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
    /// Whether the action is allowed. Returns `None` and records the question if a server has yet to answer it.
    #[inline]
    pub fn decide(&mut self, decision: Decision) -> Option<bool> {
        match decision {
            Decision::Known(true) => Some(true),
            decision => self.decide_slowly(decision),
        }
    }

    #[cold]
    fn decide_slowly(&mut self, decision: Decision) -> Option<bool> {
        let allowed = match decision {
            Decision::Known(allowed) => allowed,
            Decision::Open(inquiry) => {
                let state = self.0.get_or_insert_default();
                let Some(&allowed) = state.answers.get(&inquiry.id()) else {
                    state.open.push(inquiry);
                    return None;
                };
                allowed
            }
        };

        // One refusal ends the operation, even if other questions are still open.
        if !allowed {
            self.0 = None;
        }
        Some(allowed)
    }

    /// Begins an attempt, and forgets the open questions of the previous one.
    #[inline]
    pub fn begin(&mut self) {
        if let Some(state) = &mut self.0 {
            state.open.clear();
        }
    }

    /// Ends an attempt. If no question is open, the operation is over and its answers are dropped.
    #[inline]
    pub fn end(&mut self) {
        self.0.take_if(|state| state.open.is_empty());
    }

    /// Whether the latest attempt left a question open that has not been answered since.
    #[inline]
    pub fn are_open(&self) -> bool {
        self.0.as_ref().is_some_and(|state| !state.open.is_empty() || !state.asking.is_empty())
    }

    /// Waits for the answers. Cancel safe.
    pub async fn ask(&mut self) {
        let Some(state) = &mut self.0 else { return };
        if state.asking.is_empty() {
            state.asking.spawn(ask_in_order(std::mem::take(&mut state.open)));
        }
        if let Some(Ok(answers)) = state.asking.join_next().await {
            state.answers.extend(answers);
        }
        state.open.clear();
    }
}

/// Asks one question at a time, so that a message with many keys takes only one turn, and stops at a refusal.
async fn ask_in_order(inquiries: Vec<Inquiry>) -> Answers {
    let mut answers = Answers::new();
    for inquiry in inquiries {
        if let Entry::Vacant(answer) = answers.entry(inquiry.id())
            && !*answer.insert(inquiry.ask().await)
        {
            break;
        }
    }
    answers
}
