//! The client listeners of a simulated node, which maintenance mode closes and opens again.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::task::JoinHandle;
use warren_broker::Broker;
use warren_management::maintenance::Drainable;
use warren_management::{ProcessFuture, Result};
use warren_net::{Handler, Listener, ListenerOptions};

pub struct Listeners {
    broker: Arc<Broker>,
    handlers: Vec<(u16, Handler)>,
    accepting: Mutex<Vec<JoinHandle<()>>>,
}

impl Listeners {
    pub fn open(broker: &Arc<Broker>, handlers: Vec<(u16, Handler)>) -> Arc<Self> {
        let listeners = Listeners { broker: Arc::clone(broker), handlers, accepting: Mutex::default() };
        listeners.bind();
        Arc::new(listeners)
    }

    pub fn are_open(&self) -> bool {
        !self.accepting.lock().is_empty()
    }

    fn bind(&self) {
        if self.are_open() {
            return;
        }
        for (port, handler) in &self.handlers {
            let address = SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), *port);
            let listener = Listener::bind(address, ListenerOptions::default()).expect("the port is free");
            self.accepting.lock().push(listener.serve(handler.clone()));
        }
    }

    pub async fn close(&self) {
        let accepting = std::mem::take(&mut *self.accepting.lock());
        for listener in accepting {
            listener.abort();
            let _ = listener.await;
        }
    }
}

impl Drainable for Listeners {
    fn broker(&self) -> Result<&Arc<Broker>> {
        Ok(&self.broker)
    }

    fn require_client_listeners(&self) -> Result<()> {
        Ok(())
    }

    fn suspend_listeners(&self) -> ProcessFuture<'_> {
        Box::pin(async {
            self.close().await;
            Ok(())
        })
    }

    fn resume_listeners(&self) -> ProcessFuture<'_> {
        self.bind();
        Box::pin(async { Ok(()) })
    }
}
