//! Link credit (AMQP 1.0, section 2.6.7), as all queue types report it.

/// The flow state of a consumer that grants credit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CreditState {
    /// The message id of its next delivery.
    pub next_msg_id: u64,
    /// Its deliveries plus the credit that it drained: a serial number.
    pub delivery_count: u32,
    /// Credit left.
    pub credit: u32,
    /// Ready messages; 0 while it is not active.
    pub available: u64,
    /// False while it waits behind a single active consumer.
    pub active: bool,
}
