//! One connection: a task that reads, handles and writes, and owns the channels.

mod blocked;
mod framed_socket;
pub mod handshake;
mod heartbeat;
pub mod login;
mod running;

use std::sync::Arc;

use tracing::{error, info};
use warren_broker::{Broker, ConnectionInfo};
use warren_connection::{ClientNames, Transport, log_client};
use warren_net::Handler;
use warren_proto::amqp091::{ConnectionClose, HEADER_0_9_1, ProtocolError};

use crate::settings::Settings;
use framed_socket::{FramedError, FramedSocket};
use handshake::{Opened, handshake};
use running::Running;

/// Serves clients whose protocol header has been read.
pub fn handler(broker: Arc<Broker>, settings: Settings) -> Handler {
    let settings = Arc::new(settings);
    Handler::new(move |socket| {
        let transport = Transport::new(socket, &framed_socket::OPTIONS);
        transport.traffic().read(HEADER_0_9_1.len());
        warren_connection::serve(open(transport, Arc::clone(&broker), Arc::clone(&settings)))
    })
}

/// Serves one client whose protocol header has been read from `transport`.
#[warren_env::boxed]
pub async fn serve(mut transport: Transport, broker: Arc<Broker>, settings: Arc<Settings>) {
    transport.set_options(&framed_socket::OPTIONS);
    warren_connection::serve(open(transport, broker, settings)).await;
}

fn log_end(client: &ConnectionInfo, outcome: Result<(), FramedError>, was_lost: bool) {
    match outcome {
        Ok(()) => log_client!(info, client, "connection closed"),
        // Many clients hang up without finishing the close handshake. Why they were closed has been logged already.
        Err(error) if !was_lost => log_client!(info, client, %error, "connection closed"),
        Err(FramedError::Eof) => log_client!(warn, client, "client closed the socket without connection.close"),
        Err(error @ FramedError::Io(_)) => log_client!(warn, client, %error, "connection lost"),
        Err(error @ FramedError::PeerLost) => log_client!(error, client, %error, "connection lost"),
    }
}

/// Runs the handshake within its time limit. A failure is logged here.
async fn open(transport: Transport, broker: Arc<Broker>, settings: Arc<Settings>) -> Option<Box<Running>> {
    let mut framed = FramedSocket::new(transport, settings.initial_frame_max);
    let peer = framed.transport.peer_addr();
    let deadline = framed.transport.login_deadline(settings.handshake_timeout);

    let mut names = ClientNames::default();
    let opening = handshake(&mut framed, &mut names, &broker, &settings);
    let opened = match warren_connection::handshake_until(deadline, opening).await {
        Ok(Ok(opened)) => opened,
        Ok(Err(failed)) => {
            failed.log(peer, names);
            return None;
        }
        Err(_) => {
            error!(%peer, user = names.user, name = names.name, "connection dropped: the handshake took too long");
            framed.transport.abort();
            return None;
        }
    };

    let Opened { user, vhost, .. } = &opened;
    info!(%peer, user = %user.name, vhost, name = opened.client.name, "connection opened");
    Some(Box::new(Running::new(framed, opened, broker, settings)))
}

/// What the client is told when the connection ends with an error.
pub(crate) fn close_method(error: &ProtocolError) -> ConnectionClose {
    ConnectionClose {
        reply_code: error.code.code(),
        reply_text: error.reply_text(),
        class_id: error.class_id,
        method_id: error.method_id,
    }
}
