//! Transactions over lists in the metadata group: each reads some and adds to some, all at one moment.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::future::BoxFuture;
use serde_json::{Value, json};
use warren_proto::test_service::{List, MicroOp, TxnRequest};

use super::caller::Caller;
use super::kv::{self, Access, KvClient};
use super::{Broken, OperationError, Workload};
use crate::client::meta_kv::MetaKv;
use crate::context::Context;

/// Lists in use at one time.
const KEYS: u64 = 4;
/// What is added to lists before others are used: how long a list grows, times the lists.
const APPENDS: u64 = 200;
/// Longest transaction.
const LONGEST: u32 = 5;

/// Transactions over lists.
#[derive(Debug, Default)]
pub struct MetaAppend {
    /// What is added next; each is added once.
    next: AtomicU64,
}

impl MetaAppend {
    fn parts(&self, caller: &mut Caller) -> Vec<MicroOp> {
        let turn = self.next.load(Ordering::Relaxed) / APPENDS;
        let length = 1 + caller.below(LONGEST);
        let mut part = || {
            let key = format!("a{}", turn * KEYS + u64::from(caller.below(KEYS as u32)));
            let append = (caller.below(2) == 0).then(|| self.next.fetch_add(1, Ordering::Relaxed));
            MicroOp { key, append }
        };
        (0..length).map(|_| part()).collect()
    }
}

/// A transaction as the history has it. `found` is what its parts found, if that is known.
fn described(parts: &[MicroOp], found: Option<&[List]>) -> Value {
    let part = |(at, part): (usize, &MicroOp)| match part.append {
        Some(value) => json!({"append": value, "key": part.key}),
        None => {
            json!({"read": found.map(|found| found.get(at).map(|list| list.values.clone()).unwrap_or_default()), "key": part.key})
        }
    };
    json!({"ops": parts.iter().enumerate().map(part).collect::<Vec<Value>>()})
}

impl Workload for MetaAppend {
    fn name(&self) -> &'static str {
        "meta-append"
    }

    fn set_up<'a>(&'a self, context: &'a Arc<Context>) -> BoxFuture<'a, Result<(), Broken>> {
        Box::pin(async move { kv::check_service(context).await })
    }

    fn process(&self, context: Arc<Context>, slot: usize) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let mut client = KvClient::new(&context, self.name(), slot);
            while client.next().await.is_some() {
                let parts = self.parts(&mut client.caller);
                let access = if parts.iter().any(|part| part.append.is_some()) { Access::Write } else { Access::Read };
                let request = TxnRequest { ops: parts.clone() };
                let call = |mut kv: MetaKv| async move { kv.txn(request).await };
                if let Ok(reply) = client.call("txn", described(&parts, None), access, call).await {
                    client.caller.ok("txn", described(&parts, Some(&reply.results)));
                }
            }
        })
    }

    fn probe<'a>(&'a self, context: &'a Arc<Context>, node: usize) -> BoxFuture<'a, Result<(), OperationError>> {
        Box::pin(async move { kv::probe(context, node).await })
    }

    /// Reads every list once more, so that what was added last is seen too.
    fn finish<'a>(&'a self, context: &'a Arc<Context>) -> BoxFuture<'a, Result<(), Broken>> {
        Box::pin(async move {
            let last = (self.next.load(Ordering::Relaxed) / APPENDS + 1) * KEYS;
            let keys: Vec<String> = (0..last).map(|key| format!("a{key}")).collect();
            let mut client = KvClient::new(context, self.name(), 0);
            for keys in keys.chunks(KEYS as usize) {
                let parts: Vec<MicroOp> = keys.iter().map(|key| MicroOp { key: key.clone(), append: None }).collect();
                read_all(&mut client, &parts).await?;
            }
            Ok(())
        })
    }
}

async fn read_all(client: &mut KvClient, parts: &[MicroOp]) -> Result<(), Broken> {
    for _ in 0..10 {
        client.connect().await;
        let request = TxnRequest { ops: parts.to_vec() };
        let call = |mut kv: MetaKv| async move { kv.txn(request).await };
        if let Ok(reply) = client.call("txn", described(parts, None), Access::Read, call).await {
            client.caller.ok("txn", described(parts, Some(&reply.results)));
            return Ok(());
        }
    }
    Err(Broken::ListsUnreadable)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transaction_is_described_with_what_its_reads_found() {
        let part = |key: &str, append| MicroOp { key: key.into(), append };
        let parts = [part("a", Some(5)), part("b", None)];
        let asked = json!({"ops": [{"append": 5, "key": "a"}, {"read": null, "key": "b"}]});
        assert_eq!(described(&parts, None), asked);
        let found = [List::default(), List { values: vec![1, 2] }];
        let replied = json!({"ops": [{"append": 5, "key": "a"}, {"read": [1, 2], "key": "b"}]});
        assert_eq!(described(&parts, Some(&found)), replied);
    }
}
