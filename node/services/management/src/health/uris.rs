//! Finds the shovels and federation upstreams whose URIs were stored under a cluster secret that this node lacks.

use warren_broker::Broker;
use warren_metastore::records::Parameter;

/// The parameters with a URI that cannot be decrypted, sorted by virtual host. Global parameters are skipped, because
/// they start no link.
pub(super) fn undecryptable(broker: &Broker) -> Vec<Parameter> {
    let view = broker.metadata().projections().load();
    let mut found = Vec::new();
    for vhost in view.vhosts() {
        let parameters = Parameter::list(view.tree(), &vhost.name).unwrap_or_default();
        let parameters = parameters.into_iter().map(|stored| stored.record);
        found
            .extend(parameters.filter(|parameter| broker.parameters().uri_cipher().is_undecryptable(&parameter.value)));
    }
    found.sort_by(|a, b| (&a.vhost, &a.component, &a.name).cmp(&(&b.vhost, &b.component, &b.name)));
    found
}
