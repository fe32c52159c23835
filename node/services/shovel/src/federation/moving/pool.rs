//! The connections that the links of one node share.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use warren_client::Uri;
use warren_client::amqp091::Connection;

use crate::error::Result;

/// Channels of a connection that are left to links that replace theirs.
const SPARE_CHANNELS: usize = 16;

/// The connections to one virtual host of an upstream. It is locked while one is opened.
pub type Connections = tokio::sync::Mutex<Vec<Weak<Connection>>>;

/// What a connection is for. A resource alarm blocks a connection that publishes, and must not block the
/// acknowledgements that can end the alarm.
#[derive(Debug, Clone, Copy)]
pub enum Role {
    Consuming,
    Publishing,
}

/// A node's pools, by address and credentials. An entry lives as long as a link that uses it.
#[derive(Default)]
pub struct Pools(Mutex<Vec<(String, Weak<Connections>)>>);

impl Pools {
    pub fn get(&self, uri: &Uri, role: Role) -> Arc<Connections> {
        // Build the key from the URI's fields, because its displayed form hides the address of an ambiguous URI.
        let key = format!(
            "{:?}",
            (role, uri.secure, &uri.host, uri.port, &uri.vhost, &uri.user, &uri.password, &uri.tls_options)
        );
        let mut pools = self.0.lock();
        pools.retain(|(_, pool)| pool.strong_count() > 0);
        pools.iter().filter(|(other, _)| *other == key).find_map(|(_, pool)| pool.upgrade()).unwrap_or_else(|| {
            let pool = Arc::default();
            pools.push((key, Arc::downgrade(&pool)));
            pool
        })
    }
}

/// A connection with room for another link.
pub async fn connect(pool: &Connections, uri: &Uri, name: &str) -> Result<Arc<Connection>> {
    let mut connections = pool.lock().await;
    connections.retain(|connection| connection.upgrade().is_some_and(|open| open.check().is_ok()));
    // Each link holds its connection at least once, so the count is an upper bound on the channels.
    let has_room = |open: &Arc<Connection>| Arc::strong_count(open) + SPARE_CHANNELS <= usize::from(open.channel_max());
    if let Some(open) = connections.iter().filter_map(Weak::upgrade).find(has_room) {
        return Ok(open);
    }
    let open = Connection::open(uri, name).await?;
    connections.push(Arc::downgrade(&open));
    Ok(open)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn upstreams_on_different_hosts_share_no_connection() {
        let pools = Pools::default();
        let pool =
            |host: &str| pools.get(&Uri::parse_lazy(&format!("amqp://u:p@{host}/v@1")).unwrap(), Role::Consuming);
        assert!(Arc::ptr_eq(&pool("a"), &pool("a")) && !Arc::ptr_eq(&pool("a"), &pool("b")));
    }
}
