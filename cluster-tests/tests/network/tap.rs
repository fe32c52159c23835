//! A TCP relay that records what passes through it.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;

/// The bytes of each direction of each connection.
#[derive(Clone, Default)]
pub struct Tap(Arc<Mutex<Vec<Vec<u8>>>>);

impl Tap {
    /// Returns a port that leads to `target`. Each connection to the target begins with `prefix`.
    pub fn relay(&self, target: u16, prefix: &'static [u8]) -> u16 {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        self.serve(listener, ("127.0.0.1", target), prefix);
        port
    }

    /// Takes the place of a server that has moved from one address to another.
    pub fn intercept(&self, from: &str, to: &'static str, port: u16) {
        self.serve(TcpListener::bind((from, port)).unwrap(), (to, port), b"");
    }

    fn serve(&self, listener: TcpListener, target: (&'static str, u16), prefix: &'static [u8]) {
        let tap = self.clone();
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                if let Ok(mut server) = TcpStream::connect(target)
                    && server.write_all(prefix).is_ok()
                {
                    tap.copy(client.try_clone().unwrap(), server.try_clone().unwrap());
                    tap.copy(server, client);
                }
            }
        });
    }

    fn copy(&self, mut from: TcpStream, mut to: TcpStream) {
        let mut streams = self.0.lock().unwrap();
        let index = streams.len();
        let tap = self.clone();
        streams.push(Vec::new());
        thread::spawn(move || {
            let _ = to.set_nodelay(true);
            let mut buffer = vec![0; 1 << 16];
            while let Ok(n @ 1..) = from.read(&mut buffer) {
                tap.0.lock().unwrap()[index].extend_from_slice(&buffer[..n]);
                if to.write_all(&buffer[..n]).is_err() {
                    break;
                }
            }
            let _ = to.shutdown(Shutdown::Write);
        });
    }

    /// Takes what was recorded since the last call.
    pub fn take(&self) -> String {
        let streams: Vec<_> = self.0.lock().unwrap().iter_mut().map(std::mem::take).collect();
        String::from_utf8_lossy(&streams.concat()).into_owned()
    }
}
