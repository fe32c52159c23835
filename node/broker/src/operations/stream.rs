//! Creating and deleting streams and super streams.
//!
//! A super stream is a direct exchange with one stream bound to it for each partition.

use std::collections::BTreeSet;
use std::sync::Arc;

use warren_error::{BrokerError, Failure, Missing, Precondition, no_exchange};
use warren_metastore::projections::QueueTarget;
use warren_metastore::records::{Binding, DestinationKind, QueueKind};
use warren_proto::table::{FieldTable, FieldValue, TableRef, ValueRef};

use super::{BindingSpec, Context, ExchangeSpec, QueueSpec, clean_name, rules};
use crate::access::{Permission, Resource};
use crate::operations::Topology;

/// The default limit on a super stream's partitions.
pub const MAX_PARTITIONS: usize = 1000;
const PARTITION_ORDER: &str = "x-stream-partition-order";

/// One stream of a super stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Partition {
    /// The stream's name.
    pub stream: String,
    /// The routing key that leads to it.
    pub binding_key: String,
}

impl Partition {
    /// Partitions named `NAME-KEY`, for comma-separated binding keys or else for the keys `0..count`.
    pub fn conventional(name: &str, keys: Option<&str>, count: usize) -> Result<Vec<Self>, BrokerError> {
        if keys.map_or(count, |keys| keys.split(',').count()) > MAX_PARTITIONS {
            return Err(Precondition::TooManyPartitions { max: MAX_PARTITIONS }.into());
        }
        let partition = |binding_key: String| Partition { stream: format!("{name}-{binding_key}"), binding_key };
        Ok(match keys {
            Some(keys) => keys.split(',').map(|key| partition(key.trim().to_owned())).collect(),
            None => (0..count).map(|index| partition(index.to_string())).collect(),
        })
    }
}

fn check_name(name: &str) -> Result<(), BrokerError> {
    if rules::name(name).is_ok() && !name.starts_with("amq.") && clean_name(name) == name {
        return Ok(());
    }
    Err(Precondition::InvalidStreamName { name: name.to_string() }.into())
}

impl Topology {
    /// Finds a stream. Fails with `NotFound` also for a queue of another type.
    #[warren_env::boxed]
    pub async fn stream(&self, vhost: &str, name: &str) -> Result<Arc<QueueTarget>, BrokerError> {
        let found = self.metadata.find(|| self.metadata.queue_target(vhost, name)).await;
        found
            .filter(|target| target.kind == QueueKind::Stream)
            .ok_or_else(|| BrokerError::from(Missing::Stream { name: name.to_string(), vhost: vhost.to_string() }))
    }

    /// Creates a stream. Returns false if an equivalent one exists.
    #[warren_env::boxed]
    pub async fn stream_create(
        &self,
        cx: &Context,
        name: &str,
        mut arguments: FieldTable,
    ) -> Result<bool, BrokerError> {
        check_name(name)?;
        arguments.set("x-queue-type", QueueKind::Stream.name());
        let spec = QueueSpec {
            name: name.to_owned(),
            passive: false,
            durable: true,
            exclusive: false,
            auto_delete: false,
            nowait: false,
            arguments,
        };
        Ok(self.queue_declare(cx, spec).await?.created)
    }

    /// Creates a super stream, or on failure removes what it created. Returns false if one of its names is taken.
    #[warren_env::boxed]
    pub async fn super_stream_create(
        &self,
        cx: &Context,
        name: &str,
        partitions: &[Partition],
        mut arguments: FieldTable,
    ) -> Result<bool, BrokerError> {
        let streams: BTreeSet<&str> = partitions.iter().map(|partition| partition.stream.as_str()).collect();
        if streams.is_empty()
            || streams.len() < partitions.len()
            || partitions.iter().any(|p| p.binding_key.len() > rules::MAX_NAME)
        {
            return Err(Precondition::InvalidPartitions.into());
        }

        streams.iter().copied().chain([name]).try_for_each(check_name)?;
        self.check_configure(cx, name, partitions).await?;
        if self.metadata.exchange(&cx.vhost, name).is_some()
            || streams.iter().any(|s| self.metadata.queue(&cx.vhost, s).is_some())
        {
            return Ok(false);
        }

        if arguments.get("x-queue-leader-locator").is_none() {
            arguments.set("x-queue-leader-locator", "balanced");
        }
        let mut created = Vec::new();
        let outcome = self.create_partitions(cx, name, partitions, &arguments, &mut created).await;
        if outcome.is_err()
            && let Err(error) = self.delete_partitions(cx, name, &created).await
        {
            tracing::warn!(super_stream = name, vhost = %cx.vhost, %error, "failed to remove incomplete super stream");
        }
        outcome.map(|()| true)
    }

    async fn check_configure(&self, cx: &Context, name: &str, partitions: &[Partition]) -> Result<(), BrokerError> {
        for partition in partitions {
            self.access.check(&cx.user, &cx.vhost, Permission::Configure, Resource::Queue(&partition.stream)).await?;
        }
        self.access.check(&cx.user, &cx.vhost, Permission::Configure, Resource::Exchange(name)).await
    }

    async fn create_partitions(
        &self,
        cx: &Context,
        name: &str,
        partitions: &[Partition],
        arguments: &FieldTable,
        created: &mut Vec<Partition>,
    ) -> Result<(), BrokerError> {
        for partition in partitions {
            if self.stream_create(cx, &partition.stream, arguments.clone()).await? {
                created.push(partition.clone());
            }
        }

        let exchange = ExchangeSpec {
            name: name.to_owned(),
            kind: "direct".into(),
            passive: false,
            durable: true,
            auto_delete: false,
            internal: false,
            arguments: FieldTable::new().with("x-super-stream", true),
        };
        self.exchange_declare(cx, exchange).await?;

        for (order, partition) in (0..).zip(partitions) {
            let binding = BindingSpec {
                source: name.to_owned(),
                kind: DestinationKind::Queue,
                destination: partition.stream.clone(),
                key: partition.binding_key.clone().into_bytes(),
                arguments: FieldTable::new().with(PARTITION_ORDER, FieldValue::I64(order)),
            };
            self.bind(cx, binding).await?;
        }
        Ok(())
    }

    /// Deletes a super stream with its partitions.
    #[warren_env::boxed]
    pub async fn super_stream_delete(&self, cx: &Context, name: &str) -> Result<(), BrokerError> {
        let partitions = self.stream_partitions(&cx.vhost, name)?;
        self.check_configure(cx, name, &partitions).await?;
        // If a policy protects any partition from deletion, none is deleted.
        for stream in partitions.iter().filter_map(|partition| self.metadata.queue(&cx.vhost, &partition.stream)) {
            super::admin::check_unprotected(&self.metadata, &stream)?;
        }
        check_name(name)?;
        self.delete_partitions(cx, name, &partitions).await
    }

    /// The exchange goes last, so that an interrupted deletion can be repeated.
    async fn delete_partitions(&self, cx: &Context, name: &str, partitions: &[Partition]) -> Result<(), BrokerError> {
        for partition in partitions {
            self.queue_delete(cx, &partition.stream, false, false).await?;
        }
        self.exchange_delete(cx, name, false).await
    }

    /// The streams bound to an exchange, in partition order.
    pub fn stream_partitions(&self, vhost: &str, name: &str) -> Result<Vec<Partition>, BrokerError> {
        self.metadata.exchange(vhost, name).ok_or_else(|| no_exchange(vhost, name))?;
        let mut bindings = Binding::list_from(&self.metadata.tree(), vhost, name)
            .map_err(|e| BrokerError::from(Failure::UnreadableRecord { cause: e.to_string() }))?;

        let is_stream =
            |name: &str| self.metadata.queue(vhost, name).is_some_and(|queue| queue.kind == QueueKind::Stream);
        bindings
            .retain(|binding| binding.destination_kind == DestinationKind::Queue && is_stream(&binding.destination));
        bindings.sort_by_cached_key(|binding| {
            TableRef::new(&binding.arguments).get(PARTITION_ORDER).and_then(ValueRef::as_int)
        });

        let partition = |b: &Binding| Partition {
            stream: b.destination.to_string(),
            binding_key: String::from_utf8_lossy(&b.key).into_owned(),
        };
        Ok(bindings.iter().map(partition).collect())
    }
}
