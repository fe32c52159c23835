//! Measures this machine's upper bound on the rate of a publisher that waits for each confirm from a queue with three
//! replicas.
//!
//! A client sends a message over loopback and waits. The leader sends it to two followers, writes it into zeroed space
//! and syncs, and confirms once one follower has done the same. Each is a thread that does nothing else.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use crate::{Error, Report, UsageError, process};

const MAX_SIZE: usize = 1 << 20;
/// A log starts over at this size.
const LOG_BYTES: usize = 16 << 20;
const PAGE: usize = 4096;

/// The options of `warren perf limit`.
#[derive(clap::Args)]
pub struct Options {
    /// A directory on the disk to measure; nothing is left in it
    #[arg(long, default_value = ".")]
    directory: PathBuf,
    /// Message size in bytes
    #[arg(short, long, default_value_t = 1024)]
    size: usize,
    /// Measured seconds
    #[arg(short = 'z', long, default_value_t = 3.0)]
    duration: f64,
    /// One line of JSON instead of text
    #[arg(long)]
    json: bool,
}

pub fn run(options: Options) -> Result<Report, Error> {
    if !(1..=MAX_SIZE).contains(&options.size) {
        return Err(UsageError::OutOfRange { option: "size", max: MAX_SIZE }.into());
    }
    let duration = Duration::try_from_secs_f64(options.duration).map_err(UsageError::from)?;
    let start = || Replica::connect(&options.directory, options.size);
    let (leader, to_leader) = start()?;
    let (first, to_first) = start()?;
    let (second, to_second) = start()?;
    // The followers share one socket for their acknowledgements, so the leader waits for either with a plain read.
    let (acks, from_first) = socket_pair()?;
    let from_second = from_first.try_clone()?;
    let before = process::usage(std::process::id());
    // Each thread owns its sockets, so when one thread exits, its sockets close and the others exit too.
    let (confirms, elapsed) = std::thread::scope(|scope| {
        let replicas = [
            scope.spawn(|| leader.lead([to_first, to_second], acks)),
            scope.spawn(|| first.follow(0, from_first)),
            scope.spawn(|| second.follow(1, from_second)),
        ];
        let measured = publish(to_leader, options.size, duration);
        let ends = replicas.map(|replica| replica.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)));
        ends.into_iter().filter_map(Result::err).find(|error| !is_hangup(error)).map_or(measured, Err)
    })?;
    let cpu_us = process::usage(before.pid).since(&before).cpu_seconds * 1e6 / confirms as f64;
    let rate = confirms as f64 / elapsed.as_secs_f64();
    let output = if options.json {
        serde_json::json!({ "confirms_per_second": rate, "cpu_us_each": cpu_us }).to_string()
    } else {
        format!("{rate:.0} confirms/s, {cpu_us:.0} µs of processor time each, the client's included")
    };
    Ok(Report { output: output + "\n", failed: false })
}

fn is_hangup(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::UnexpectedEof | ErrorKind::BrokenPipe | ErrorKind::ConnectionReset)
}

/// Returns the number of confirms, at least one, and the time that they took.
fn publish(mut leader: TcpStream, size: usize, duration: Duration) -> io::Result<(u64, Duration)> {
    let message = vec![1; size];
    let start = Instant::now();
    let mut confirms = 0;
    while confirms == 0 || start.elapsed() < duration {
        leader.write_all(&message)?;
        leader.read_exact(&mut [0])?;
        confirms += 1;
    }
    Ok((confirms, start.elapsed()))
}

struct Replica {
    /// Brings messages.
    upstream: TcpStream,
    message: Vec<u8>,
    log: File,
    offset: usize,
}

impl Replica {
    /// A replica, and the socket that leads to it.
    fn connect(directory: &Path, size: usize) -> io::Result<(Self, TcpStream)> {
        let path = directory.join(format!("warren-limit-{}", std::process::id()));
        let with_path = |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", path.display()));
        let mut log = File::create_new(&path).map_err(with_path)?;
        fs::remove_file(&path)?;
        // Zero the file page by page: the kernel caches a larger write in larger units, which make each sync slower.
        (0..LOG_BYTES / PAGE).try_for_each(|_| log.write_all(&[0; PAGE]))?;
        log.sync_all()?;
        let (socket, upstream) = socket_pair()?;
        Ok((Replica { upstream, message: vec![0; size], log, offset: 0 }, socket))
    }

    fn append(&mut self) -> io::Result<()> {
        if self.offset + self.message.len() > LOG_BYTES {
            self.offset = 0;
        }
        self.log.write_all_at(&self.message, self.offset as u64)?;
        self.offset += self.message.len();
        self.log.sync_data()
    }

    fn follow(mut self, number: u8, mut acks: TcpStream) -> io::Result<()> {
        loop {
            self.upstream.read_exact(&mut self.message)?;
            self.append()?;
            acks.write_all(&[number])?;
        }
    }

    fn lead(mut self, mut followers: [TcpStream; 2], mut acks: TcpStream) -> io::Result<()> {
        let mut sent = 0_u64;
        let mut stored = [0; 2];
        loop {
            self.upstream.read_exact(&mut self.message)?;
            followers.iter_mut().try_for_each(|follower| follower.write_all(&self.message))?;
            sent += 1;
            self.append()?;
            while !stored.contains(&sent) {
                let mut number = [0];
                acks.read_exact(&mut number)?;
                stored[usize::from(number != [0])] += 1;
            }
            self.upstream.write_all(&[0])?;
        }
    }
}

fn socket_pair() -> io::Result<(TcpStream, TcpStream)> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let dialled = TcpStream::connect(listener.local_addr()?)?;
    let (accepted, _) = listener.accept()?;
    dialled.set_nodelay(true)?;
    accepted.set_nodelay(true)?;
    Ok((dialled, accepted))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_ends_with_a_rate_and_a_missing_directory_is_named() {
        let run_in = |directory| run(Options { directory, size: 1024, duration: 0.0, json: true });
        let report: serde_json::Value = serde_json::from_str(&run_in(std::env::temp_dir()).unwrap().output).unwrap();
        assert!(report["confirms_per_second"].as_f64().unwrap() > 0.0);
        assert!(run_in("/no/such/place".into()).unwrap_err().to_string().contains("/no/such/place"));
    }
}
