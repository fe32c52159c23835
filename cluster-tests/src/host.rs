//! The two places in which a durable classic queue can keep its messages.

/// Where a cluster of three or more nodes keeps its durable classic queues. A smaller one has only the local store.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Host {
    /// The classic store of one node, as with `classic_queue.default_replicas = 1`.
    Local,
    /// A Raft group of three replicas, which is the default.
    Group,
}

/// Makes two tests of each function that takes a [`Host`]: `NAME::local` and `NAME::group`.
#[macro_export]
macro_rules! on_both_hosts {
    ($($test:ident),+ $(,)?) => {$(
        mod $test {
            #[test]
            fn local() {
                super::$test($crate::Host::Local);
            }

            #[test]
            fn group() {
                super::$test($crate::Host::Group);
            }
        }
    )+};
}
