//! What `warren server` does around its broker: boot, open the listeners, and stop in order.

use std::pin::Pin;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use tokio::sync::Notify;
use warren_broker::membership::identity_file::IdentityError;
use warren_broker::start::StartError;
use warren_broker::{Broker, NodeConfig};
use warren_management::peer_commands::LOCAL_CONNECTIONS;
use warren_management::wire::Reply;
use warren_metastore::records::QueueKind;
use warren_net::{AmqpDispatch, Handler};
use warren_raft::transport::{CallHandler, IncomingCall, Replies};

use super::listeners::Listeners;
use super::{AMQP_PORT, MQTT_PORT, STOMP_PORT};
use crate::trace::{note, violation};

const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(60);

/// How the simulation sees and stops a node.
#[derive(Default)]
pub struct Control {
    /// Set once clients are served.
    pub broker: OnceLock<Weak<Broker>>,
    pub listeners: OnceLock<Weak<Listeners>>,
    pub stop: Notify,
    /// Whether maintenance mode closes the node's clients. Amid faults, a drain only moves leaders.
    pub follows_maintenance: bool,
    /// Its cluster may have gone on without it.
    pub is_given_up: bool,
}

/// The management calls that nodes make among themselves here.
struct Admin(Arc<Control>);

impl CallHandler for Admin {
    fn call(&self, call: IncomingCall, replies: Replies) -> Pin<Box<dyn Future<Output = ()> + Send + '_>> {
        Box::pin(async move {
            let broker = self.0.broker.get().and_then(Weak::upgrade);
            if let Some(broker) = broker.as_ref().filter(|_| call.method == warren_backup::METHOD) {
                match crate::bounds::exports::serve(Arc::clone(broker), call.payload).await {
                    Ok(reply) => _ = replies.send(reply).await,
                    Err(error) => replies.fail(error.word(), error.message).await,
                }
                return;
            }
            let request = serde_json::from_slice(&call.payload).ok();
            if let Some((broker, request)) = broker.as_ref().zip(request.as_ref())
                && call.method.ends_with(warren_queue_jobs::COMMAND)
            {
                match warren_queue_jobs::serve(broker, request).await {
                    Ok(value) => _ = replies.send(serde_json::to_vec(&Reply::Ok(value)).expect("it is JSON")).await,
                    Err(error) => replies.fail(error.code.word(), error.message).await,
                }
                return;
            }
            if let Some(broker) = broker.as_ref().filter(|_| call.method.ends_with(LOCAL_CONNECTIONS.name)) {
                let rows = serde_json::to_value(warren_management::connections::local(broker)).expect("they are JSON");
                let _ = replies.send(serde_json::to_vec(&Reply::Ok(rows)).expect("it is JSON")).await;
                return;
            }
            let is_for_shovels = call.method.ends_with(warren_shovel::COMMAND);
            if let Some((broker, request)) = broker.zip(request).filter(|_| is_for_shovels)
                && let Ok(value) = warren_shovel::serve(&broker, &request)
                && let Ok(reply) = serde_json::to_vec(&Reply::Ok(value))
            {
                let _ = replies.send(reply).await;
            }
        })
    }
}

pub async fn serve(config: NodeConfig, mqtt_queue_type: QueueKind, control: Arc<Control>) {
    let admin = Arc::new(Admin(Arc::clone(&control)));
    let broker = tokio::select! {
        started = Broker::start(config, admin, Arc::new(|phase| note!("boot: {phase}"))) => match started {
            Ok(broker) => broker,
            Err(StartError::Removed | StartError::Identity(IdentityError::LeftBehind { .. })) if control.is_given_up => {
                return note!("the node refuses to boot with its old data");
            }
            Err(error) => return violation!("a node failed to boot: {error}"),
        },
        () = control.stop.notified() => return,
    };
    let shovels = warren_shovel::Service::start(&broker, Default::default());
    let standby = crate::standby::link::start_service(&broker);
    let settings = warren_mqtt::Settings { durable_queue_type: mqtt_queue_type, ..Default::default() };
    let mqtt = warren_mqtt::Mqtt::start(Arc::clone(&broker), settings);
    let stomp = warren_stomp::Stomp::new(Arc::clone(&broker), Default::default());
    let handlers = [(AMQP_PORT, amqp(&broker)), (MQTT_PORT, mqtt.handler()), (STOMP_PORT, stomp.handler())];
    let listeners = Listeners::open(&broker, handlers.into());
    let _ = control.listeners.set(Arc::downgrade(&listeners));
    let _ = control.broker.set(Arc::downgrade(&broker));

    tokio::select! {
        biased;
        () = control.stop.notified() => {}
        never = warren_management::maintenance::follow(&*listeners), if control.follows_maintenance => match never {},
    }
    shovels.stop().await;
    if let Some(standby) = standby {
        standby.stop().await;
    }
    listeners.close().await;
    if tokio::time::timeout(SHUTDOWN_TIMEOUT, broker.shutdown(SHUTDOWN_TIMEOUT)).await.is_err() {
        violation!("an orderly stop took more than {SHUTDOWN_TIMEOUT:?}");
    }
}

fn amqp(broker: &Arc<Broker>) -> Handler {
    let shared = warren_amqp091::Settings::default();
    let amqp10 = warren_amqp10::Settings {
        max_frame_size: shared.tuning.frame_max,
        initial_frame_max: shared.initial_frame_max,
        heartbeat: shared.tuning.heartbeat,
        handshake_timeout: shared.handshake_timeout,
        max_message_size: shared.max_message_size as usize,
        max_connections: None,
        channel_max_per_node: None,
        auth_failure_delay: shared.auth_failure_delay,
        mechanisms: vec![warren_amqp10::Mechanism::Plain],
        server_properties: Default::default(),
        cluster_name: String::new(),
        default_vhost: "/".into(),
        tuning: Default::default(),
    };
    AmqpDispatch {
        timeout: shared.handshake_timeout,
        amqp091: warren_amqp091::handler(Arc::clone(broker), shared),
        amqp10: Some(warren_amqp10::handler(Arc::clone(broker), amqp10)),
    }
    .into_handler()
}
