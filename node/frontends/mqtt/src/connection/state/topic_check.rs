//! The latest topic about which a delivery had to ask the HTTP or LDAP backend.

/// While the question is open, the first delivery of the backlog waits. The answer then serves that delivery and later
/// ones with the same topic.
#[derive(Default)]
pub struct TopicCheck {
    latest: Option<Box<Question>>,
}

/// Whether the user may read the topic with a routing key.
pub struct Question {
    key: Box<[u8]>,
    /// `None` until the backend has answered.
    is_allowed: Option<bool>,
}

impl Question {
    pub fn key(&self) -> &[u8] {
        &self.key
    }
}

impl TopicCheck {
    /// The backend's answer, if the latest question was about this routing key.
    pub fn answer_for(&self, key: &[u8]) -> Option<bool> {
        self.latest.as_ref().filter(|question| *question.key == *key)?.is_allowed
    }

    /// Opens a question, in place of the previous one.
    pub fn ask(&mut self, key: &[u8]) {
        debug_assert!(self.answer_for(key).is_none(), "the backend would be asked the same question for ever");
        self.latest = Some(Box::new(Question { key: key.into(), is_allowed: None }));
    }

    /// Whether a question has yet to be put to the backend.
    pub fn is_pending(&self) -> bool {
        self.latest.as_ref().is_some_and(|question| question.is_allowed.is_none())
    }

    /// Removes the open question. Return it with [`answer`](Self::answer).
    pub fn take_question(&mut self) -> Option<Box<Question>> {
        self.latest.take_if(|question| question.is_allowed.is_none())
    }

    pub fn answer(&mut self, mut question: Box<Question>, is_allowed: bool) {
        question.is_allowed = Some(is_allowed);
        self.latest = Some(question);
    }

    /// Forgets the question and its answer, because permissions have changed.
    pub fn clear(&mut self) {
        self.latest = None;
    }
}
