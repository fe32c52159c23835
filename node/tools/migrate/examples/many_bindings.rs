//! Makes a Mnesia directory with many bindings, to measure `warren migrate mnesia`.
//!
//! Usage: `many_bindings NEW_DIR [BINDINGS]`. The result is `NEW_DIR/mnesia`: a real node's directory with a million
//! bindings added by default, and a queue for every 50 of them.

use std::error::Error;
use std::fs::{self, File};
use std::io::{self, BufWriter, Write as _};
use std::path::{Path, PathBuf};
use std::process::Command;

use warren_migrate::erlang::{Term, disk_log};

const FIXTURE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/fixtures/3.10-restarted.tar.gz");
const BINDINGS_PER_QUEUE: usize = 50;
/// The length of an `amqqueue` tuple without its optional fields.
const QUEUE_ARITY: usize = 19;
const NIL: Term = Term::List(Vec::new());

fn main() -> Result<(), Box<dyn Error>> {
    let mut arguments = std::env::args().skip(1);
    let directory = PathBuf::from(arguments.next().ok_or("usage: many_bindings NEW_DIR [BINDINGS]")?);
    let bindings: usize = arguments.next().map_or(Ok(1_000_000), |count| count.parse())?;
    fs::create_dir(&directory)?;
    if !Command::new("tar").args(["xzmf", FIXTURE, "./mnesia"]).current_dir(&directory).status()?.success() {
        return Err("failed to unpack the fixture".into());
    }
    let queues = bindings.div_ceil(BINDINGS_PER_QUEUE);
    append(&directory.join("mnesia/rabbit_durable_queue.DCD"), (0..queues).map(queue))?;
    append(&directory.join("mnesia/rabbit_durable_route.DCD"), (0..bindings).map(|n| route(n, n % queues)))?;
    Ok(())
}

fn append(path: &Path, mut records: impl Iterator<Item = Term>) -> io::Result<()> {
    let mut file = BufWriter::new(File::options().append(true).open(path)?);
    records.try_for_each(|record| file.write_all(&disk_log::item(&record)))?;
    file.flush()
}

fn resource(kind: &str, name: &str) -> Term {
    Term::Tuple(vec![Term::atom("resource"), Term::Binary("/".into()), Term::atom(kind), Term::Binary(name.into())])
}

fn queue_name(number: usize) -> Term {
    resource("queue", &format!("subscriber.{number}"))
}

fn queue(number: usize) -> Term {
    let mut fields = vec![Term::atom("amqqueue"), queue_name(number)];
    fields.extend(["true", "false", "none"].map(Term::atom));
    fields.resize(QUEUE_ARITY, NIL);
    Term::Tuple(fields)
}

fn route(number: usize, queue: usize) -> Term {
    let key = Term::Binary(format!("region.{}.device.{number}.#", number % 100).into());
    let binding = vec![Term::atom("binding"), resource("exchange", "amq.topic"), key, queue_name(queue), NIL];
    Term::Tuple(vec![Term::atom("route"), Term::Tuple(binding), Term::atom("const")])
}
