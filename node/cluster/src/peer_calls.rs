//! Dispatches calls on the peer port to the components that registered their methods.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use parking_lot::RwLock;
use serde::Serialize;
use warren_raft::transport::{CallHandler, Caller, IncomingCall, Replies};

type Handler = Box<dyn Fn(Bytes, Replies) -> BoxFuture<'static, ()> + Send + Sync>;

/// Who may call a method.
#[derive(Debug, Clone, Copy)]
pub enum Callers {
    /// Other nodes only.
    Nodes,
    /// Nodes and command-line tools.
    Any,
}

impl Callers {
    fn allow(self, caller: &Caller) -> bool {
        match self {
            Callers::Nodes => matches!(caller, Caller::Node { .. }),
            Callers::Any => true,
        }
    }
}

/// The registered methods. All others go to the management handler.
pub struct PeerCalls {
    methods: RwLock<HashMap<&'static str, (Callers, Handler)>>,
    management: Arc<dyn CallHandler>,
}

impl PeerCalls {
    /// Calls of methods that nobody registers go to `management`.
    pub fn new(management: Arc<dyn CallHandler>) -> Self {
        PeerCalls { methods: RwLock::default(), management }
    }

    /// Makes methods reply `not_ready` until their owners, which start later than the peer port, register them.
    pub fn reserve(&self, methods: &[&'static str]) {
        for method in methods {
            self.register(method, Callers::Any, Weak::<()>::new(), |_, _, _| async {});
        }
    }

    /// Handles `method` for as long as `owner` lives; afterwards it replies `not_ready`.
    pub fn register<T, F>(
        &self,
        method: &'static str,
        callers: Callers,
        owner: Weak<T>,
        handle: impl Fn(Arc<T>, Bytes, Replies) -> F + Send + Sync + 'static,
    ) where
        T: Send + Sync + 'static,
        F: Future<Output = ()> + Send + 'static,
    {
        let handler: Handler = Box::new(move |payload, replies| match owner.upgrade() {
            Some(owner) => handle(owner, payload, replies).boxed(),
            None => async move { reply_not_ready(&replies).await }.boxed(),
        });
        self.methods.write().insert(method, (callers, handler));
    }
}

impl CallHandler for PeerCalls {
    fn call(&self, call: IncomingCall, replies: Replies) -> BoxFuture<'_, ()> {
        match self.methods.read().get(call.method.as_str()) {
            Some((callers, handler)) if callers.allow(&call.caller) => handler(call.payload, replies),
            _ => self.management.call(call, replies),
        }
    }
}

/// Sends `value` as the call's one reply.
pub async fn reply_json<T: Serialize + Sync>(value: &T, replies: &Replies) {
    match serde_json::to_vec(value) {
        Ok(bytes) => drop(replies.send(bytes).await),
        Err(error) => replies.fail("internal", error.to_string()).await,
    }
}

/// Tells the caller to retry later.
pub(crate) async fn reply_not_ready(replies: &Replies) {
    replies.fail("not_ready", "the node is starting").await;
}
