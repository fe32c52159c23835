//! Direct reply-to while a node of Warren 0.2 may be in the cluster.

use bytes::Bytes;
use warren_cluster::feature_flags::Release;
use warren_cluster::peer_calls::{Codec, Method};
use warren_queue_host::direct_reply::ReplyAddress;

use super::ReplyAddresses;

/// That release's name for [`super::IS_ALIVE`].
pub(super) const IS_ALIVE: Method<Bytes, bool> = Method::new("broker/reply-address", Codec::RAW, Codec::JSON);

impl ReplyAddresses {
    /// Whether the address may come from such a node, whose addresses do not tell their virtual host.
    pub(super) fn may_lack_vhost(&self, address: &ReplyAddress) -> bool {
        address.session.node != self.router.me() && !self.flags.has(Release::V0_3)
    }

    /// Repeats a failed call under its old name, unless all nodes know the new one.
    pub(super) async fn ask_by_old_name(&self, address: &ReplyAddress) -> Option<bool> {
        if self.flags.has(Release::V0_3) {
            return None;
        }
        self.call(IS_ALIVE, address).await
    }
}
