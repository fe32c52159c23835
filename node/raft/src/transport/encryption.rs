//! When a connection may be in plain text, and how such a connection ends once that is no longer allowed.
//!
//! The dialer chooses, and a listener accepts TLS whatever its own setting. A listener that refuses plain text says so
//! before any secret is proved, and the dialer then dials again with TLS. So nodes with different settings reach each
//! other, and so does a command whose loopback address is forwarded to another host.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tonic::Status;
use tonic::metadata::MetadataValue;
use warren_net::{Socket, TlsConnector};

use super::Introduction;
use super::dial::Identity;

/// Marks a listener's refusal of plain text.
pub(super) const HEADER: &str = "warren-encryption-required";
/// Releases before 0.11 do not know the header, and show this text.
pub(super) const REFUSAL: &str = "this node accepts no plain text from other hosts: connect with Warren 0.11 or later, \
                                  or set peer.encryption = false on the node";

/// Whether connections to other hosts use TLS with a key that is derived from the cluster's secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Encryption {
    /// Always.
    #[default]
    Required,
    /// Unless the other end cannot, as in releases before 0.11. It turns into `Required` once
    /// [`Introduction::requires_encryption`] says so.
    Preferred,
    /// Only if the other end refuses plain text.
    OnRequest,
}

/// How the command line protects its connection to a peer port.
#[derive(Debug, Clone, Default)]
pub struct ClientTls {
    /// If set, the connection uses these certificates or fails, also on loopback.
    pub certificates: Option<TlsConnector>,
    /// Applies without certificates.
    pub encryption: Encryption,
}

impl Identity {
    /// Whether this end neither dials nor accepts plain text between hosts, as of now.
    pub(super) fn requires_encryption(&self) -> bool {
        match self.encryption {
            Encryption::Required => true,
            Encryption::Preferred => self.introduction.as_ref().is_some_and(|own| own.requires_encryption()),
            Encryption::OnRequest => false,
        }
    }
}

/// The listener's reply to a hello in plain text that it does not allow.
pub(super) fn refusal() -> Status {
    let mut status = Status::unauthenticated(REFUSAL);
    status.metadata_mut().insert(HEADER, MetadataValue::from_static("1"));
    status
}

/// Fails the reads and writes of a plain connection between hosts once encryption is required.
///
/// Both ends have one, because whoever has forced the plain text can keep either half of the connection open.
#[derive(Debug, Clone, Default)]
pub(crate) struct Cutoff(Arc<OnceLock<Arc<dyn Introduction>>>);

impl Cutoff {
    /// Marks the connection as plain text between hosts.
    pub(super) fn arm(&self, me: &Identity) {
        if let (Encryption::Preferred, Some(introduction)) = (me.encryption, &me.introduction) {
            self.0.get_or_init(|| Arc::clone(introduction));
        }
    }

    pub(super) fn check(&self) -> io::Result<()> {
        if self.0.get().is_some_and(|introduction| introduction.requires_encryption()) {
            return Err(io::Error::new(io::ErrorKind::ConnectionAborted, "plain text is no longer allowed"));
        }
        Ok(())
    }
}

/// The socket of a dialled connection.
pub(super) struct DialedSocket {
    pub socket: Socket,
    pub cutoff: Cutoff,
}

impl AsyncRead for DialedSocket {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.cutoff.check()?;
        Pin::new(&mut self.socket).poll_read(cx, buf)
    }
}

impl AsyncWrite for DialedSocket {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.cutoff.check()?;
        Pin::new(&mut self.socket).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.cutoff.check()?;
        Pin::new(&mut self.socket).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(cx)
    }
}
