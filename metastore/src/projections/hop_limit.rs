//! The filter of an `x-federation-upstream` exchange: what the downstream would drop is not sent there.

use warren_proto::amqp091::{TableRef, ValueRef};

use super::headers::HeaderLookup;

/// Whether a message is within the hop limit in the exchange's `arguments`, and has not passed its downstream.
pub(super) fn admits(arguments: TableRef<'_>, headers: Option<&dyn HeaderLookup>) -> bool {
    let Some(ValueRef::Array(path)) = headers.and_then(|headers| headers.header("x-received-from")) else {
        return true;
    };
    let max_hops = arguments.get("x-max-hops").and_then(ValueRef::as_int).unwrap_or(i64::MAX);
    let downstream = site(arguments, "x-downstream-name", "x-downstream-vhost");
    let is_downstream = |hop: ValueRef<'_>| matches!(hop, ValueRef::Table(hop) if downstream.is_some() && site(hop, "cluster-name", "vhost") == downstream);
    path.iter().map_while(Result::ok).zip(1i64..).all(|(hop, count)| count < max_hops && !is_downstream(hop))
}

fn site<'a>(table: TableRef<'a>, cluster: &str, vhost: &str) -> Option<[&'a [u8]; 2]> {
    Some([table.get(cluster)?.as_long_str()?, table.get(vhost)?.as_long_str()?])
}
