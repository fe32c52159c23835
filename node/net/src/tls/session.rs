//! Moves bytes between a rustls connection and a non-blocking socket.
//!
//! Frontends wait for readiness and allocate only when input is there, which a stream adapter does not allow.

use std::cell::RefCell;
use std::io::{self, BufRead, IoSlice, Read, Write};

use bytes::{Buf, BufMut, BytesMut};
use rustls::{Connection, ContentType, ProtocolVersion};

use super::{Certificate, HandshakeError, suites};
use crate::tcp::TcpStream;

/// The least and the most ciphertext that one system call reads.
const MIN_READ: usize = 4 << 10;
const MAX_READ: usize = 128 << 10;

thread_local! {
    /// rustls reads 4 KiB at a time. Reading here first saves system calls and costs a connection no memory.
    static CIPHERTEXT: RefCell<Vec<u8>> = RefCell::new(vec![0; MAX_READ]);
}

/// What a TLS handshake established, in the words of RabbitMQ's connection listings.
#[derive(Debug, Clone)]
pub struct TlsInfo {
    /// `tlsv1.2` or `tlsv1.3`.
    pub protocol: &'static str,
    /// Such as `ecdhe_rsa`; `any` in TLS 1.3.
    pub key_exchange: &'static str,
    /// Such as `aes_256_gcm`.
    pub cipher: &'static str,
    /// The other end's verified certificate.
    pub peer_certificate: Option<Certificate>,
}

#[derive(Debug)]
pub(crate) struct Session {
    connection: Connection,
    /// Plaintext that did not fit the reader's buffer.
    overflow: BytesMut,
    /// The stream has ended. `close_notify` is not required: many clients omit it, and every protocol here is framed.
    eof: bool,
    /// One byte is encrypted and not yet reported as written; see [`Session::write_through`].
    byte_withheld: bool,
}

/// Waits for the other end's first byte and checks, without consuming it, that it begins a TLS record.
pub(super) async fn expect_tls(tcp: &TcpStream) -> Result<(), HandshakeError> {
    let mut first = [0];
    match tcp.peek(&mut first).await {
        Ok(0) | Err(_) => Err(HandshakeError::Closed),
        Ok(_) if matches!(first[0].into(), ContentType::Handshake | ContentType::Alert) => Ok(()),
        Ok(_) => Err(HandshakeError::NotTls),
    }
}

impl Session {
    pub fn new(connection: Connection) -> Self {
        Session { connection, overflow: BytesMut::new(), eof: false, byte_withheld: false }
    }

    #[warren_env::boxed]
    pub async fn handshake(&mut self, tcp: &TcpStream) -> Result<(), HandshakeError> {
        self.flush_all(tcp).await?;
        // A server that has read the client's hello already knows the version.
        if self.connection.protocol_version().is_none() {
            expect_tls(tcp).await?;
        }
        while self.connection.is_handshaking() {
            if self.eof {
                return Err(HandshakeError::Io(io::ErrorKind::UnexpectedEof.into()));
            }
            self.read_ahead(tcp).await?;
            self.flush_all(tcp).await?;
        }
        Ok(())
    }

    pub async fn await_input(&mut self, tcp: &TcpStream) -> io::Result<()> {
        while !self.has_input() {
            self.read_ahead(tcp).await?;
        }
        Ok(())
    }

    /// Reads once, keeping any plaintext in the overflow.
    async fn read_ahead(&mut self, tcp: &TcpStream) -> io::Result<()> {
        std::future::poll_fn(|cx| tcp.poll_read_ready(cx)).await?;
        completed(self.decrypt(tcp, &mut [0_u8; 0].as_mut_slice())).map(drop)
    }

    pub fn info(&self) -> Option<TlsInfo> {
        let suite = suites::describe(self.connection.negotiated_cipher_suite()?)?;
        let tls13 = self.connection.protocol_version()? == ProtocolVersion::TLSv1_3;
        let leaf = self.connection.peer_certificates().and_then(<[_]>::first);
        Some(TlsInfo {
            protocol: if tls13 { "tlsv1.3" } else { "tlsv1.2" },
            key_exchange: suite.key_exchange,
            cipher: suite.cipher,
            peer_certificate: leaf.and_then(|der| Certificate::parse(der).ok()),
        })
    }

    pub fn alpn_protocol(&self) -> Option<&[u8]> {
        self.connection.alpn_protocol()
    }

    /// Whether a read has a result even though the socket is not readable.
    pub fn has_input(&self) -> bool {
        self.eof || !self.overflow.is_empty()
    }

    pub fn read(&mut self, tcp: &TcpStream, out: &mut impl BufMut) -> io::Result<usize> {
        let room = out.chunk_mut().len();
        let mut out = out.limit(room);
        let buffered = room.min(self.overflow.len());
        out.put_slice(&self.overflow[..buffered]);
        self.overflow.advance(buffered);
        if self.overflow.is_empty() {
            self.overflow = BytesMut::new();
        }
        let result = if out.has_remaining_mut() && !self.eof { self.decrypt(tcp, &mut out) } else { Ok(()) };
        match room - out.remaining_mut() {
            0 if room > 0 && !self.eof => result.and(Err(io::ErrorKind::WouldBlock.into())),
            n => {
                // Input from before a failure is delivered, and the stream ends after it.
                self.eof |= completed(result).is_err();
                Ok(n)
            }
        }
    }

    /// Reads the socket once and decrypts all of it, into `out` and then into the overflow.
    fn decrypt(&mut self, tcp: &TcpStream, out: &mut impl BufMut) -> io::Result<()> {
        CIPHERTEXT.with_borrow_mut(|scratch| {
            let n = tcp.try_read(&mut scratch[..out.remaining_mut().clamp(MIN_READ, MAX_READ)])?;
            self.eof = n == 0;
            let mut ciphertext = &scratch[..n];
            while !ciphertext.is_empty() && !self.eof {
                self.connection.read_tls(&mut ciphertext)?;
                let state = self.connection.process_new_packets().map_err(|error| {
                    // Try to send the TLS alert, which tells the other end why the connection failed.
                    let _ = self.flush(tcp);
                    io::Error::new(io::ErrorKind::InvalidData, error)
                })?;
                self.eof = state.peer_has_closed();
                let mut reader = self.connection.reader();
                while let Ok(plaintext @ [_, ..]) = reader.fill_buf() {
                    let length = plaintext.len();
                    let (fits, rest) = plaintext.split_at(length.min(out.remaining_mut()));
                    out.put_slice(fits);
                    self.overflow.extend_from_slice(rest);
                    reader.consume(length);
                }
            }
            Ok(())
        })
    }

    /// Encrypts up to 64 KiB and sends what the socket takes. The rest needs a [`flush`](Self::flush).
    pub fn write(&mut self, tcp: &TcpStream, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        self.flush(tcp)?;
        if slices.iter().any(|slice| !slice.is_empty()) && std::mem::take(&mut self.byte_withheld) {
            return Ok(1);
        }
        let n = self.connection.writer().write_vectored(slices)?;
        completed(self.flush(tcp))?;
        Ok(n)
    }

    /// A write that needs no flush. While ciphertext is unsent, the last byte is not reported as written, so the caller
    /// still has output and waits for the socket just as it does without TLS.
    pub fn write_through(&mut self, tcp: &TcpStream, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        let n = self.write(tcp, slices)?;
        if n == 0 || !self.connection.wants_write() {
            return Ok(n);
        }
        self.byte_withheld = true;
        if n == 1 { Err(io::ErrorKind::WouldBlock.into()) } else { Ok(n - 1) }
    }

    /// Sends all ciphertext, or returns `WouldBlock`.
    pub fn flush(&mut self, tcp: &TcpStream) -> io::Result<()> {
        while self.connection.wants_write() {
            if self.connection.write_tls(&mut NonBlocking(tcp))? == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
        }
        Ok(())
    }

    async fn flush_all(&mut self, tcp: &TcpStream) -> io::Result<()> {
        while !completed(self.flush(tcp))? {
            tcp.writable().await?;
        }
        Ok(())
    }

    /// Sends `close_notify`, once however often it is called.
    pub fn close(&mut self, tcp: &TcpStream) -> io::Result<()> {
        self.connection.send_close_notify();
        self.flush(tcp)
    }
}

/// Turns `WouldBlock` into false.
fn completed(result: io::Result<()>) -> io::Result<bool> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(false),
        result => result.map(|()| true),
    }
}

pub(super) struct NonBlocking<'a>(pub &'a TcpStream);

impl Read for NonBlocking<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.try_read(buffer)
    }
}

impl Write for NonBlocking<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.try_write(bytes)
    }

    fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        self.0.try_write_vectored(slices)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
