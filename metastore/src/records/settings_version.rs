//! Counts the changes of a virtual host's policies and queue arguments, so that they can be made by compare-and-swap.

use super::{layout, vhost};
use crate::machine::Write;
use crate::tree::{AbortCode, Comparison, Condition, Guard, Op, Tree};

/// Counts one change of the vhost's settings. Aborts with `InUse` if another was counted since `tree`, and with
/// `NoSuchVhost`.
pub fn advance_settings_version(tree: &Tree, vhost: &str) -> Write {
    let path = layout::settings_version(vhost);
    let is_unchanged = match tree.node(&path) {
        Some(node) => Guard::Test(path.clone(), Condition::ModRevision(Comparison::Eq, node.properties().mod_revision)),
        None => Guard::Absent(path.clone().into()),
    };
    let count = Op::CounterAdd { path, delta: 1, initial: 1 };
    Write::new(vec![
        Op::If(vhost::exists(vhost), Vec::new(), vec![Op::Abort(AbortCode::NoSuchVhost)]),
        Op::If(is_unchanged, vec![count], vec![Op::Abort(AbortCode::InUse)]),
    ])
}
