//! Dispatches calls on the peer port to the components that registered their methods.
//!
//! Each call is a [`Method`] constant beside the code that serves it.

mod codec;
mod method;

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::RwLock;
use warren_raft::transport::{CallHandler, Caller, IncomingCall, Replies};

pub use codec::{Codec, Malformed};
pub use method::{Method, Refusal, ReplySender, ReplyStream, UNREADABLE};

/// Decodes a request, and returns the future that serves it.
type Handler = Arc<dyn Fn(Bytes, Replies) -> Result<BoxFuture<'static, Result<(), Refusal>>, Refusal> + Send + Sync>;

/// Who may call a method.
#[derive(Debug, Clone, Copy)]
enum Callers {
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
            self.insert(method, Callers::Any, Arc::new(|_, _| Err(Refusal::not_ready())));
        }
    }

    fn insert(&self, method: &'static str, callers: Callers, handler: Handler) {
        self.methods.write().insert(method, (callers, handler));
    }
}

impl CallHandler for PeerCalls {
    fn call(&self, call: IncomingCall, replies: Replies) -> BoxFuture<'_, ()> {
        let registered = self.methods.read().get(call.method.as_str()).cloned();
        let Some((_, handler)) = registered.filter(|(callers, _)| callers.allow(&call.caller)) else {
            return self.management.call(call, replies);
        };
        Box::pin(async move {
            let served = async { handler(call.payload, replies.clone())?.await };
            if let Err(Refusal { code, message }) = served.await {
                replies.fail(code, message).await;
            }
        })
    }
}
