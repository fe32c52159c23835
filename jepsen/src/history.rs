//! What clients asked of a cluster and what they got, one [`Record`] a line.

use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Write};
use std::path::Path;
use std::sync::{Mutex, PoisonError};
use std::time::Instant;

pub use warren_check::record::{Actor, Kind, Record, Settle};

/// Writes a history while it happens.
#[derive(Debug)]
pub struct Recorder {
    began: Instant,
    written: Mutex<Written>,
}

#[derive(Debug)]
struct Written {
    records: Vec<Record>,
    file: BufWriter<File>,
    failed: Option<io::Error>,
}

impl Recorder {
    /// Begins a history in a file of that name, one JSON object a line. Its time begins now.
    pub fn create(path: &Path) -> io::Result<Self> {
        let file = BufWriter::new(File::create(path)?);
        let written = Mutex::new(Written { records: Vec::new(), file, failed: None });
        Ok(Recorder { began: Instant::now(), written })
    }

    /// Time since the run began, in ns.
    pub fn now(&self) -> u64 {
        self.began.elapsed().as_nanos() as u64
    }

    /// Adds a record at the present time; returns its index.
    pub fn add(&self, mut record: Record) -> u64 {
        let mut written = self.written.lock().unwrap_or_else(PoisonError::into_inner);
        record.time = self.now();
        record.index = written.records.len() as u64;
        let line = serde_json::to_string(&record).unwrap_or_default();
        if let Err(error) = writeln!(written.file, "{line}") {
            written.failed.get_or_insert(error);
        }
        let index = record.index;
        written.records.push(record);
        index
    }

    /// How many records there are.
    pub fn len(&self) -> usize {
        self.written.lock().unwrap_or_else(PoisonError::into_inner).records.len()
    }

    /// Whether there is none.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Looks at the records so far.
    pub fn look<T>(&self, look: impl FnOnce(&[Record]) -> T) -> T {
        look(&self.written.lock().unwrap_or_else(PoisonError::into_inner).records)
    }

    /// Writes out what is buffered. An error if the file could not be written.
    pub fn flush(&self) -> io::Result<()> {
        let mut written = self.written.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(error) = written.failed.take() {
            return Err(error);
        }
        written.file.flush()
    }

    /// The same, and returns all records.
    pub fn finish(&self) -> io::Result<Vec<Record>> {
        self.flush()?;
        Ok(self.look(<[Record]>::to_vec))
    }
}

/// Reads a history that a [`Recorder`] wrote. A last line that was cut off is left out.
pub fn read(path: &Path) -> io::Result<Vec<Record>> {
    let mut lines = BufReader::new(File::open(path)?).lines().enumerate().peekable();
    let mut records = Vec::new();
    while let Some((number, line)) = lines.next() {
        let line = line?;
        match serde_json::from_str(&line) {
            Ok(record) => records.push(record),
            Err(_) if lines.peek().is_none() => break,
            Err(error) => {
                let text = format!("{}, line {}: {error}", path.display(), number + 1);
                return Err(io::Error::new(io::ErrorKind::InvalidData, text));
            }
        }
    }
    Ok(records)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_history_is_read_as_it_was_written_up_to_a_line_that_was_cut_off() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("history.jsonl");
        let recorder = Recorder::create(&path).unwrap();
        let mut settled = Record::new(Actor::Process(3), Kind::Ok, "ack", json!({"value": "1-2"}));
        (settled.settle, settled.node) = (Some(Settle::Sent), Some(1));
        recorder.add(settled);
        recorder.add(Record::new(Actor::Nemesis, Kind::Info, "kill-start", json!([0])));
        let written = recorder.finish().unwrap();
        assert_eq!((written[1].index, read(&path).unwrap()), (1, written.clone()));

        let text = std::fs::read_to_string(&path).unwrap();
        std::fs::write(&path, &text[..text.len() - 5]).unwrap();
        assert_eq!(read(&path).unwrap(), written[..1]);
        std::fs::write(&path, format!("x{text}")).unwrap();
        assert!(read(&path).unwrap_err().to_string().contains("line 1"));
    }
}
