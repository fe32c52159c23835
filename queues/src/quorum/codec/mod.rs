//! The binary form of commands in the log: a tag byte, then fields in order; integers are LEB128.
//!
//! | Tag | Command | Fields |
//! |---|---|---|
//! | 1 | RegisterEnqueuer | session |
//! | 2 | Enqueue | flags (1 = origin, 2 = delivery count, 4 = priority, 8 = TTL, 16 = from version 2: follows), [session, seq], [delivery count], [priority, 1 byte], [TTL], meta size, container to the end |
//! | 3 | Attach | consumer id, mode, priority, flags (1 = acks), args, user name, timeout, default timeout |
//! | 4, 5 | Dequeue, and settled at once | consumer id, default timeout |
//! | 6 | Settle | consumer ref, ids |
//! | 7 | Return | consumer ref, ids |
//! | 8 | Return as failed; from version 2 | consumer ref, ids |
//! | 9 | Discard | consumer ref, ids |
//! | 10, 11 | Cancel, Remove | consumer ref |
//! | 12 | Purge | |
//! | 13, 14 | SessionDown: gone, no connection | session |
//! | 15 | NodeUp | node |
//! | 16 | PurgeNodes | count, nodes |
//! | 17 | UpdateConfig | the configuration: see `put_config` |
//! | 18 | Timeout of a disconnected consumer; from version 2 | key |
//! | 19 | Continue | |
//! | 20 | Modify | consumer ref, ids, flags (1 = failed, 2 = undeliverable here), delivery time, count, (name, value) each |
//! | 21 | Credit | consumer ref, credit, delivery count, drain |
//! | 22 | Timeout of messages | |
//! | 23 | Timeout of what consumers hold; from version 2 | |
//! | 24 | DlxAttach | session, prefetch |
//! | 25 | DlxSettle | session, ids |
//! | 26 | DelayedRetryNow; from version 2 | count |
//! | 27 | PurgeOnce; from version 3 | id |
//! | 28, 29 | Renew, Expire; from version 3 | |
//! | 30 | SetPriorityMode; from version 3 | 0 = strict, 1 = fair |
//! | 31 | DlxPrefetch; from version 3 | session, prefetch |
//! | 32 | Enqueue with handling; from version 4 | flags (1 = time, 2 = key, 4 = TTL of the key, 8 = group), [time], [key, 16 bytes], [TTL], [group, 8 bytes], then a whole enqueue with its tag |
//! | 33 | SetFeatures; from version 4 | forwards, followers (2 bytes), pause epoch, deduplicates, [TTL, most keys] |
//! | 40 | Delete; from version 4 | count, then each reference as its distance from the one before |
//! | 41 | Pause; from version 4 | epoch |
//! | 50 | Mirroring; from version 4 | 0 and the rules (present, [highest priority, dead-letters rejected publishes, auto-delete]); 1 and the fields of an exclusive Attach; 2, key and count sent; 3 and a state to import; 4 to release; or, from version 6, 5, key, first id and serial number to withhold |
//! | 60 | Steps of the outbox; from version 5 | count, then each: 0, epoch, ids, count, targets; 1, target, numbers; 2, epoch, target, present, [successor]; or 3, lease, end |
//! | 61 | Stamped enqueue; from version 5 | epoch, number, its distance from the floor, then a whole enqueue with or without handling, with its tag |
//! | 62 | Close; from version 5 | virtual host, name |
//! | 70 | Put; from version 5 | how it meets the limits, then a whole enqueue with handling, with its tag |
//! | 80 | SetOptions; from version 6 | flags (1 = rate, 2 = schedule ids, 4 = dead-letters rejected publishes, 8 = requeues to the back, 16 = from version 8: atomic commits), group concurrency, [messages, period] |
//! | 81 | Scheduled; from version 6 | 0 = replace, 1 = keep, 2 = cancel, 3 = invalid or, from version 9, 4 = deferred; the id or token, 16 bytes; then a whole command 32, 61 or 70 |
//! | 82 | CancelScheduled; from version 6 | the id, 16 bytes; the call, 8 bytes |
//! | 90 | Stage; from version 8 | count, targets (8 bytes each), meta size, container to the end |
//! | 91 | Commit; from version 8 | session, number, epoch (8 bytes), count of stages, count of settlements, then each as its length and a whole command 6 to 9 or 20 |
//! | 92 | Steps of the outbox of results; from version 8 | as for 60 |
//! | 100 | Defer; from version 9 | the token, 16 bytes; then a whole command 20 |
//! | 101 | Claim; from version 9 | consumer ref, serial number, count, tokens (16 bytes each) |
//! | 110 | Postpone; from version 10 | key, time |
//!
//! An enqueue with the flag *follows* omits its origin. It has the session of the previous enqueue with an origin in
//! the same log entry, and the next sequence number. Most publishes of an entry qualify, and each saves some twenty
//! bytes.
//!
//! A number that may be absent is written as 0, or as the number plus 1. A mode is 0 and a prefetch count, or 1 and the
//! initial delivery count.
//!
//! A session is node and incarnation (8 bytes each, little-endian) and id. A consumer id is a session and a tag
//! (length, bytes). A consumer ref is 0 and a key, or 1 and a consumer id. Ids are a count of runs, then for each its
//! start as a signed distance from the end of the run before, and its length.

mod configuration;
mod consumer;
mod enqueue;
mod read;
mod tags;
mod write;

pub(super) use configuration::{config, priority_mode, put_config, put_priority_mode};
pub(super) use consumer::{
    MAX_ANNOTATIONS, attach, consumer_id, consumer_ref, ids, meta, mode, put_attach, put_consumer_id, put_consumer_ref,
    put_ids, put_meta, put_mode,
};
pub(super) use enqueue::{Source, put_enqueue, put_publish};
pub use read::{Decoder, stored_annotations, stored_due_time, stored_message};
pub(super) use tags::PUT;
pub(super) use write::{
    encode, put_cancel_scheduled, put_claim, put_defer, put_delete, put_features, put_handling, put_mirroring,
    put_options, put_pause, put_postpone, put_schedule,
};
