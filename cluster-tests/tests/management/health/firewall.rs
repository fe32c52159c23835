//! Breaks one link without privileges: a proxy before a peer port that can shut out one process.

use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::{fs, io, thread};

use warren_cluster_tests::Node;

#[derive(Default)]
struct Rules {
    blocked: Option<u32>,
    open: Vec<TcpStream>,
}

pub struct Firewall(Arc<Mutex<Rules>>);

impl Firewall {
    /// Moves the peer port of a node that has not started to 127.0.0.2, and takes its place.
    pub fn before(node: &Node) -> Firewall {
        node.configure(|text| text.replace("peer.ip = 127.0.0.1", "peer.ip = 127.0.0.2"));
        let port = node.peer_address().port();
        let listener = TcpListener::bind(("127.0.0.1", port)).unwrap();
        let rules = Arc::<Mutex<Rules>>::default();
        let firewall = Firewall(Arc::clone(&rules));

        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let mut rules = rules.lock().unwrap();
                if rules.blocked.is_none_or(|pid| comes_from(&client, pid) == Some(false))
                    && let Ok(server) = TcpStream::connect(("127.0.0.2", port))
                {
                    copy(&client, &server);
                    copy(&server, &client);
                    rules.open.push(client);
                }
            }
        });
        firewall
    }

    pub fn block(&self, node: &Node) {
        let mut rules = self.0.lock().unwrap();
        rules.blocked = node.pid();
        // The other nodes dial again.
        for connection in rules.open.drain(..) {
            let _ = connection.shutdown(Shutdown::Both);
        }
    }

    pub fn unblock(&self) {
        self.0.lock().unwrap().blocked = None;
    }
}

/// `None` if the kernel's table, which changes while it is read, lacks the connection.
fn comes_from(client: &TcpStream, pid: u32) -> Option<bool> {
    let ends = format!(":{:04X} 0100007F:{:04X} ", client.peer_addr().ok()?.port(), client.local_addr().ok()?.port());
    let table = fs::read_to_string("/proc/net/tcp").ok()?;
    let inode = table.lines().find(|line| line.contains(&ends))?.split_whitespace().nth(9)?;
    let socket = format!("socket:[{inode}]");
    let mut files = fs::read_dir(format!("/proc/{pid}/fd")).ok()?.flatten();
    Some(files.any(|file| fs::read_link(file.path()).is_ok_and(|target| target.to_string_lossy() == socket)))
}

fn copy(from: &TcpStream, to: &TcpStream) {
    let mut from = from.try_clone().unwrap();
    let mut to = to.try_clone().unwrap();
    thread::spawn(move || {
        let _ = to.set_nodelay(true);
        let _ = io::copy(&mut from, &mut to);
        let _ = to.shutdown(Shutdown::Both);
    });
}
