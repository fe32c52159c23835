//! Why a connection holds its client's publishes back: an alarm, a quota, or queues that are behind.

use rustc_hash::FxHashSet;
use warren_broker::quota::Blockers;

#[derive(Default)]
pub struct BackPressure {
    /// What the gate said when the socket was last read. Unless it is empty, the client may not publish.
    blockers: Blockers,
    /// Channels to which a queue applies back-pressure.
    channels: FxHashSet<u16>,
    ignores_queues: bool,
    /// What the fields above come to. It is kept up to date, because every publish asks for it.
    is_holding: bool,
    /// Set while the socket is not read because the client has published despite `blockers`.
    is_blocked: bool,
}

impl BackPressure {
    /// Whether publishes are held back, for any reason.
    #[inline]
    pub fn is_holding(&self) -> bool {
        debug_assert_eq!(self.is_holding, self.must_hold());
        self.is_holding
    }

    fn must_hold(&self) -> bool {
        !self.blockers.is_empty() || (self.awaits_queues() && !self.ignores_queues)
    }

    /// The alarms and the quota that hold publishes back.
    pub fn blockers(&self) -> Blockers {
        self.blockers
    }

    /// Takes the gate's latest answer. Returns whether that unblocks the connection.
    pub fn set_blockers(&mut self, blockers: Blockers) -> bool {
        self.blockers = blockers;
        self.is_holding = self.must_hold();
        blockers.is_empty() && std::mem::take(&mut self.is_blocked)
    }

    /// Whether an alarm or the quota has stopped a publish of this connection.
    pub fn is_blocked(&self) -> bool {
        debug_assert!(!self.is_blocked || !self.blockers.is_empty(), "nothing would unblock the connection");
        self.is_blocked
    }

    /// Notes that a publish is held. Returns whether that blocks a connection which was not blocked before.
    pub fn block(&mut self) -> bool {
        !self.blockers.is_empty() && !std::mem::replace(&mut self.is_blocked, true)
    }

    /// Whether a queue applies back-pressure to any channel.
    pub fn awaits_queues(&self) -> bool {
        !self.channels.is_empty()
    }

    /// Records whether a queue applies back-pressure to a channel.
    #[inline]
    pub fn set_channel(&mut self, number: u16, awaits_queue: bool) {
        match awaits_queue {
            true => self.channels.insert(number),
            false => self.channels.remove(&number),
        };
        self.is_holding = self.must_hold();
    }

    /// Lets publishes pass the queues' back-pressure from now on, because the client has left. It sends nothing more,
    /// and the rest of its input is in memory already.
    pub fn ignore_queues(&mut self) {
        self.ignores_queues = true;
        self.is_holding = self.must_hold();
    }
}
