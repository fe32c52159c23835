//! Writing a document, piece by piece: it is never in memory as a whole.

use std::num::NonZeroU32;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::Serialize;
use serde_json::{Map, Value, json};
use warren_cluster::identity;
use warren_metastore::field_json::{clipped, encoded};
use warren_metastore::projections::View;
use warren_metastore::records::{
    Binding, Cluster, DestinationKind, Exchange, GlobalParameter, Invalid, OperatorPolicy, Parameter, Permission,
    Policy, TopicPermission, User, Vhost,
};

use super::exact_binding;
use crate::log_exchange::LOG_EXCHANGE;
use crate::operations::policy::OPERATOR_POLICY;
use crate::uri_cipher::UriCipher;

/// The size at which a piece is handed to the sink.
const PIECE: usize = 256 << 10;
/// Global parameters that are the broker's own begin with this.
const INTERNAL: &str = "internal";
/// The global parameter with the hash of the definitions that were last imported at boot. It is not exported.
pub const IMPORTED_HASH: &str = "imported_definition_hash_value";

#[derive(Serialize)]
struct UserOut<'a> {
    name: &'a str,
    password_hash: String,
    hashing_algorithm: &'static str,
    /// RabbitMQ and earlier releases ignore this field.
    #[serde(skip_serializing_if = "Option::is_none")]
    warren_password_rounds: Option<NonZeroU32>,
    tags: &'a [String],
    limits: Map<String, Value>,
}

#[derive(Serialize)]
struct VhostOut<'a> {
    name: &'a str,
    description: &'a str,
    metadata: VhostMetadata<'a>,
    tags: &'a [String],
    #[serde(skip_serializing_if = "Option::is_none")]
    default_queue_type: Option<&'a str>,
    /// An object, or an empty list if there are no limits, as RabbitMQ writes it.
    limits: Value,
}

#[derive(Serialize)]
struct VhostMetadata<'a> {
    description: &'a str,
    tags: &'a [String],
    #[serde(skip_serializing_if = "Option::is_none")]
    default_queue_type: Option<&'a str>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    protected_from_deletion: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    tracing: bool,
}

#[derive(Serialize)]
struct PermissionOut<'a> {
    user: &'a str,
    vhost: &'a str,
    configure: &'a str,
    write: &'a str,
    read: &'a str,
}

#[derive(Serialize)]
struct TopicPermissionOut<'a> {
    user: &'a str,
    vhost: &'a str,
    exchange: &'a str,
    write: &'a str,
    read: &'a str,
}

#[derive(Serialize)]
struct ParameterOut<'a> {
    vhost: &'a str,
    component: &'a str,
    name: &'a str,
    value: &'a Value,
}

#[derive(Serialize)]
struct GlobalParameterOut<'a> {
    name: &'a str,
    value: &'a Value,
}

#[derive(Serialize)]
struct PolicyOut<'a> {
    vhost: &'a str,
    name: &'a str,
    pattern: &'a str,
    #[serde(rename = "apply-to")]
    apply_to: &'a str,
    definition: &'a Map<String, Value>,
    priority: i64,
}

#[derive(Serialize)]
struct QueueOut<'a> {
    name: &'a str,
    vhost: &'a str,
    #[serde(rename = "type")]
    kind: &'a str,
    durable: bool,
    auto_delete: bool,
    arguments: Value,
    /// RabbitMQ and earlier releases ignore this field.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warren_former_arguments: Vec<Value>,
}

#[derive(Serialize)]
struct ExchangeOut<'a> {
    name: &'a str,
    vhost: &'a str,
    #[serde(rename = "type")]
    kind: &'a str,
    durable: bool,
    auto_delete: bool,
    internal: bool,
    arguments: Value,
}

#[derive(Serialize)]
struct BindingOut<'a> {
    source: &'a str,
    vhost: &'a str,
    destination: &'a str,
    destination_type: &'a str,
    routing_key: &'a str,
    arguments: Value,
    #[serde(skip_serializing_if = "Option::is_none")]
    warren_routing_key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    warren_arguments: Option<String>,
}

/// Why an export ended early.
#[derive(Debug, Clone, thiserror::Error)]
pub enum ExportError {
    /// A record cannot be read.
    #[error(transparent)]
    Unreadable(#[from] Invalid),
    /// The sink has refused a piece.
    #[error("nobody takes the definitions any more")]
    Unwanted,
}

/// Writes the cluster's definitions, as `view` has them, into `sink`. The sink returns false to end the export.
/// `version` is the RabbitMQ version that the node reports.
pub fn export(
    view: &View,
    cipher: &UriCipher,
    version: &str,
    sink: impl FnMut(String) -> bool,
) -> Result<(), ExportError> {
    let tree = view.tree();
    let name = Cluster::name(tree)?.unwrap_or_default();
    let mut out = Out::new(Format::Cluster, version, sink);
    out.field("original_cluster_name", &json!(name));
    out.field("explanation", &json!(format!("Definitions of cluster '{name}'")));

    let mut vhosts: Vec<Arc<_>> = view.vhosts().cloned().collect();
    vhosts.sort_by(|a, b| a.name.cmp(&b.name));
    out.list("users", |out| User::list(tree)?.iter().try_for_each(|user| out.item(&user_out(user))))?;
    out.list("vhosts", |out| vhosts.iter().try_for_each(|vhost| out.item(&vhost_out(vhost))))?;

    let names: Vec<&str> = vhosts.iter().map(|vhost| &*vhost.name).collect();
    out.list_in(
        "permissions",
        &names,
        |vhost| Permission::list(tree, vhost),
        |out, p| {
            let configure = &p.configure;
            let write = &p.write;
            let read = &p.read;
            out.item(&PermissionOut { user: &p.user, vhost: &p.vhost, configure, write, read })
        },
    )?;
    out.list_in(
        "topic_permissions",
        &names,
        |vhost| TopicPermission::list_in(tree, vhost),
        |out, p| {
            let exchange = &p.exchange;
            let write = &p.write;
            let read = &p.read;
            out.item(&TopicPermissionOut { user: &p.user, vhost: &p.vhost, exchange, write, read })
        },
    )?;

    parameters(&mut out, view, cipher, &names)?;
    out.list("global_parameters", |out| {
        let all = GlobalParameter::list(tree)?;
        let shown = all.iter().filter(|(name, _)| is_shown(name));
        shown.into_iter().try_for_each(|(name, p)| {
            out.item(&GlobalParameterOut { name, value: &clipped(cipher.decrypt_for_export(name, p.value.clone())) })
        })
    })?;

    topology(&mut out, view, &names)?;
    out.finish()
}

/// As [`export`], for one virtual host. Its objects have no `vhost` field, so that they can be imported into another.
pub fn export_vhost(
    view: &View,
    cipher: &UriCipher,
    vhost: &Vhost,
    version: &str,
    sink: impl FnMut(String) -> bool,
) -> Result<(), ExportError> {
    let VhostOut { name, description, metadata, limits, .. } = vhost_out(vhost);
    let mut out = Out::new(Format::SingleVirtualHost, version, sink);
    out.field("original_vhost_name", &json!(name));
    out.field("explanation", &json!(format!("Definitions of virtual host '{name}'")));
    out.field("description", &json!(description));
    out.field("metadata", &json!(metadata));
    out.field("limits", &if limits.is_object() { limits } else { json!({}) });

    parameters(&mut out, view, cipher, &[name])?;
    topology(&mut out, view, &[name])?;
    out.finish()
}

fn parameters<S: FnMut(String) -> bool>(
    out: &mut Out<S>,
    view: &View,
    cipher: &UriCipher,
    vhosts: &[&str],
) -> Result<(), ExportError> {
    let tree = view.tree();
    out.list("parameters", |out| {
        for &vhost in vhosts {
            for policy in &OperatorPolicy::list(tree, vhost)? {
                let value = &json!({
                    "pattern": policy.pattern,
                    "apply-to": policy.apply_to.name(),
                    "priority": policy.priority,
                    "definition": policy.definition,
                });
                out.item(&ParameterOut { vhost, component: OPERATOR_POLICY, name: &policy.name, value })?;
            }

            for p in &Parameter::list(tree, vhost)? {
                out.item(&ParameterOut {
                    vhost,
                    component: &p.component,
                    name: &p.name,
                    value: &clipped(cipher.decrypt_for_export(&p.name, p.value.clone())),
                })?;
            }
        }
        Ok(())
    })
}

/// Policies, queues, exchanges and bindings.
fn topology<S: FnMut(String) -> bool>(out: &mut Out<S>, view: &View, vhosts: &[&str]) -> Result<(), ExportError> {
    let tree = view.tree();
    out.list_in(
        "policies",
        vhosts,
        |vhost| Policy::list(tree, vhost),
        |out, policy| {
            out.item(&PolicyOut {
                vhost: &policy.vhost,
                name: &policy.name,
                pattern: &policy.pattern,
                apply_to: policy.apply_to.name(),
                definition: &policy.definition,
                priority: policy.priority,
            })
        },
    )?;

    out.list("queues", |out| {
        for vhost in vhosts.iter().filter_map(|vhost| view.vhost(vhost)) {
            let mut queues: Vec<_> = vhost.queues().collect();
            queues.sort_by(|a, b| a.name.cmp(&b.name));
            for queue in queues
                .into_iter()
                .map(|target| target.record())
                .filter(|queue| queue.exclusive_owner.is_none() && queue.holds_for().is_none())
            {
                out.item(&QueueOut {
                    name: &queue.name,
                    vhost: &queue.vhost,
                    kind: queue.kind.name(),
                    durable: queue.durable,
                    auto_delete: queue.auto_delete,
                    arguments: encoded(&queue.arguments),
                    warren_former_arguments: super::queue_arguments::former_sets(&queue),
                })?;
            }
        }
        Ok(())
    })?;

    out.list_in(
        "exchanges",
        vhosts,
        |vhost| Exchange::list(tree, vhost),
        |out, exchange| {
            if !is_declared(&exchange.name) {
                return Ok(());
            }
            out.item(&ExchangeOut {
                name: &exchange.name,
                vhost: &exchange.vhost,
                kind: exchange.kind.name(),
                durable: exchange.durable,
                auto_delete: exchange.auto_delete,
                internal: exchange.internal,
                arguments: encoded(&exchange.arguments),
            })
        },
    )?;

    out.list("bindings", |out| vhosts.iter().try_for_each(|vhost| bindings(out, view, vhost)))
}

/// Goes exchange by exchange, so that only one exchange's bindings are in memory at a time.
fn bindings<S: FnMut(String) -> bool>(out: &mut List<'_, S>, view: &View, vhost: &str) -> Result<(), ExportError> {
    let Some(of) = view.vhost(vhost) else { return Ok(()) };
    let mut exchanges: Vec<&Arc<str>> = of.exchanges().map(|exchange| &exchange.record().name).collect();
    exchanges.sort();

    // Exclusive queues are not exported, so their bindings are left out too.
    let lasts = |binding: &&Binding| match binding.destination_kind {
        DestinationKind::Queue => {
            of.queue(&binding.destination).is_some_and(|queue| queue.record().exclusive_owner.is_none())
        }
        DestinationKind::Exchange => true,
    };

    for exchange in exchanges {
        for binding in Binding::list_from(view.tree(), vhost, exchange)?.iter().filter(lasts) {
            out.item(&BindingOut {
                source: &binding.source,
                vhost,
                destination: &binding.destination,
                destination_type: match binding.destination_kind {
                    DestinationKind::Queue => "queue",
                    DestinationKind::Exchange => "exchange",
                },
                routing_key: &String::from_utf8_lossy(&binding.key),
                arguments: encoded(&binding.arguments),
                warren_routing_key: exact_binding::routing_key(binding),
                warren_arguments: exact_binding::arguments(binding),
            })?;
        }
    }
    Ok(())
}

fn user_out(user: &User) -> UserOut<'_> {
    UserOut {
        name: &user.name,
        password_hash: STANDARD.encode(&user.password_hash),
        hashing_algorithm: user.hashing_algorithm.name(),
        warren_password_rounds: user.password_rounds,
        tags: &user.tags,
        limits: limits(&[("max-connections", user.max_connections), ("max-channels", user.max_channels)]),
    }
}

fn vhost_out(vhost: &Vhost) -> VhostOut<'_> {
    let limits = limits(&[("max-connections", vhost.max_connections), ("max-queues", vhost.max_queues)]);
    VhostOut {
        name: &vhost.name,
        description: &vhost.description,
        metadata: VhostMetadata {
            description: &vhost.description,
            tags: &vhost.tags,
            default_queue_type: vhost.default_queue_type.as_deref(),
            protected_from_deletion: vhost.protected_from_deletion,
            tracing: vhost.tracing,
        },
        tags: &vhost.tags,
        default_queue_type: vhost.default_queue_type.as_deref(),
        limits: if limits.is_empty() { json!([]) } else { Value::Object(limits) },
    }
}

/// The limits that are set, as an object.
pub fn limits(all: &[(&str, Option<i64>)]) -> Map<String, Value> {
    all.iter().filter_map(|(name, limit)| Some(((*name).to_owned(), json!((*limit)?)))).collect()
}

/// Whether a global parameter was set by an operator, and not by the broker.
pub fn is_shown(name: &str) -> bool {
    name != IMPORTED_HASH && !name.starts_with(INTERNAL)
}

/// Whether the exchange was declared, as opposed to being one that every virtual host has.
fn is_declared(name: &str) -> bool {
    name == LOG_EXCHANGE || !(name.is_empty() || name.starts_with("amq."))
}

#[derive(Clone, Copy, Serialize)]
#[serde(rename_all = "snake_case")]
enum Format {
    Cluster,
    SingleVirtualHost,
}

/// The document so far.
struct Out<S> {
    format: Format,
    text: String,
    sink: S,
}

impl<S: FnMut(String) -> bool> Out<S> {
    fn new(format: Format, version: &str, sink: S) -> Self {
        let mut out = Out { format, text: String::from("{"), sink };
        out.field("rabbit_version", &json!(version));
        out.field("rabbitmq_version", &json!(version));
        out.field("product_name", &json!(identity::PRODUCT));
        out.field("product_version", &json!(identity::VERSION));
        out.field("rabbitmq_definition_format", &json!(format));
        out
    }

    fn finish(mut self) -> Result<(), ExportError> {
        self.text.push_str("\n}\n");
        self.flush()
    }

    fn field(&mut self, key: &str, value: &Value) {
        self.key(key);
        self.text.push_str(&value.to_string());
    }

    fn key(&mut self, key: &str) {
        self.text.push_str(if self.text == "{" { "\n" } else { ",\n" });
        self.text.push_str(&format!("  \"{key}\": "));
    }

    fn list(
        &mut self,
        key: &str,
        write: impl FnOnce(&mut List<'_, S>) -> Result<(), ExportError>,
    ) -> Result<(), ExportError> {
        self.key(key);
        self.text.push('[');
        let mut list = List { out: self, is_empty: true };
        write(&mut list)?;
        let end = if list.is_empty { "]" } else { "\n  ]" };
        self.text.push_str(end);
        Ok(())
    }

    /// A list of what each virtual host has, one virtual host after the other.
    fn list_in<T>(
        &mut self,
        key: &str,
        vhosts: &[&str],
        of: impl Fn(&str) -> Result<Vec<T>, Invalid>,
        write: impl Fn(&mut List<'_, S>, &T) -> Result<(), ExportError>,
    ) -> Result<(), ExportError> {
        self.list(key, |list| {
            vhosts.iter().try_for_each(|vhost| of(vhost)?.iter().try_for_each(|item| write(list, item)))
        })
    }

    fn flush(&mut self) -> Result<(), ExportError> {
        let piece = std::mem::take(&mut self.text);
        if (self.sink)(piece) { Ok(()) } else { Err(ExportError::Unwanted) }
    }
}

/// A list that is being written, an object a line.
struct List<'o, S> {
    out: &'o mut Out<S>,
    is_empty: bool,
}

impl<S: FnMut(String) -> bool> List<'_, S> {
    fn item(&mut self, item: &impl Serialize) -> Result<(), ExportError> {
        self.out.text.push_str(if self.is_empty { "\n    " } else { ",\n    " });
        self.is_empty = false;

        // Serialising a record of strings, numbers and JSON values cannot fail.
        let text = match self.out.format {
            Format::Cluster => serde_json::to_string(item),
            Format::SingleVirtualHost => serde_json::to_value(item).map(|mut item| {
                if let Value::Object(fields) = &mut item {
                    fields.remove("vhost");
                }
                item.to_string()
            }),
        };

        self.out.text.push_str(&text.unwrap_or_default());
        if self.out.text.len() >= PIECE { self.out.flush() } else { Ok(()) }
    }
}
