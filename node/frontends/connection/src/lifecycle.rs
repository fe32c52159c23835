//! The three phases of a connection's task: opening, running and closing.

/// A connection that has logged in and is registered.
pub trait OpenConnection: Send {
    /// Why it ends, in the protocol's terms.
    type End: Send;

    /// Reads, handles and writes until the client or the node ends the connection.
    fn run(&mut self) -> impl Future<Output = Result<!, Self::End>> + Send;

    /// Ends the sessions, tells the client and closes the transport.
    fn close(self: Box<Self>, end: Self::End) -> impl Future<Output = ()> + Send;
}

/// Serves one client. `opening` runs the handshake, and gives `None` once it has refused or lost the client.
pub fn serve<C: OpenConnection>(
    opening: impl Future<Output = Option<Box<C>>> + Send,
) -> impl Future<Output = ()> + Send {
    // A task's future is as large as its largest phase. Box the opening and closing phases, so that an idle connection
    // needs only the memory of its event loop.
    let opening = Box::pin(opening);
    async move {
        let Some(mut connection) = opening.await else { return };
        let Err(end) = connection.run().await;
        Box::pin(connection.close(end)).await;
    }
}
