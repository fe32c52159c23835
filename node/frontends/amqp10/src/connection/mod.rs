//! One connection: a task that reads, handles and writes.

mod announce;
mod close;
mod frames;
mod hangup;
mod open;
mod running;
mod sasl;
mod transport;

use std::io;
use std::sync::Arc;

use tracing::info;
use warren_broker::Broker;
use warren_connection::websocket::CloseStatus;
use warren_connection::{ClientNames, OpenConnection, Transport};
use warren_net::Handler;

use crate::fault::Fault;
use crate::settings::Settings;
use running::Running;

/// Why a connection ends.
pub enum End {
    /// The client sent `close`.
    Closed,
    /// The client is sent this error.
    Error(Fault),
    /// The client may not open the connection. The reason is only logged.
    NotAdmitted(Fault),
    /// The socket failed, or the client closed it.
    Lost(io::Error),
}

impl<T> From<T> for End
where
    Fault: From<T>,
{
    fn from(fault: T) -> Self {
        End::Error(fault.into())
    }
}

/// Serves sockets whose SASL protocol header has been read.
pub fn handler(broker: Arc<Broker>, settings: Settings) -> Handler {
    let settings = Arc::new(settings);
    Handler::new(move |socket| {
        let transport = Transport::new(socket, &transport::OPTIONS);
        warren_connection::serve(handshake(transport, Arc::clone(&broker), Arc::clone(&settings)))
    })
}

/// Serves one client whose SASL protocol header has been read from `transport`.
#[warren_env::boxed]
pub async fn serve(mut transport: Transport, broker: Arc<Broker>, settings: Arc<Settings>) {
    transport.set_options(&transport::OPTIONS);
    warren_connection::serve(handshake(transport, broker, settings)).await;
}

impl OpenConnection for Running {
    type End = End;

    fn run(&mut self) -> impl Future<Output = Result<!, End>> + Send {
        self.work()
    }

    async fn close(mut self: Box<Self>, end: End) {
        self.finish(end).await;
    }
}

async fn handshake(mut transport: Transport, broker: Arc<Broker>, settings: Arc<Settings>) -> Option<Box<Running>> {
    let peer = transport.peer_addr();
    let deadline = transport.login_deadline(settings.handshake_timeout);
    let mut names = ClientNames::default();
    let negotiate = async {
        let login = sasl::authenticate(&mut transport, &broker, &settings).await?;
        names.user = Some(login.user.name.to_string());
        open::open(&mut transport, login, &mut names, &broker, &settings).await
    };
    match warren_connection::handshake_until(deadline, negotiate).await {
        Ok(Ok(opened)) => return Some(Box::new(Running::new(transport, opened, broker, settings))),
        Ok(Err(End::Error(fault) | End::NotAdmitted(fault))) => {
            let Fault { condition, description, .. } = fault;
            let ClientNames { user, name } = names;
            tracing::error!(%peer, user, name, %condition, description, "AMQP 1.0 connection refused");
        }
        Ok(Err(End::Lost(error))) => info!(%peer, %error, "connection lost during the handshake"),
        Ok(Err(End::Closed)) => {}
        Err(_) => tracing::error!(%peer, user = names.user, name = names.name, "handshake timed out"),
    }
    transport.close(CloseStatus::ProtocolError).await;
    None
}
