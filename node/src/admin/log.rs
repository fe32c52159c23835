//! Reads the node's log file for `log_tail` and `log_tail_stream`, which may run on another machine.

use std::fs::{self, File};
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::time::Instant;
use warren_management::wire::{LINE, POLL_TIMEOUT, Request, Row};
use warren_management::{Code, Error};

use super::response::{CommandResult, Response, done, row};
use super::state::NodeState;
use crate::logging::LogFile;

/// Bytes of a log that one reply has, at most.
const MOST: u64 = 1 << 20;
/// The first look for the last lines goes back so far.
const FIRST: u64 = 16 << 10;
/// Pause between two looks at a file that has nothing new.
const POLL: Duration = Duration::from_millis(200);

fn file(state: &NodeState) -> Result<&LogFile, Error> {
    let none = || {
        let text = format!("node {} has no log file: it logs to standard output", state.configuration.node);
        Error::new(Code::Unavailable, text)
    };
    state.log_file.as_ref().ok_or_else(none)
}

fn failed(error: io::Error) -> Error {
    Error::new(Code::Unavailable, format!("failed to access the log file: {error}"))
}

/// `rotate_logs`: opens the log file by its name, after somebody has moved the old one away.
pub async fn reopen(state: &NodeState) -> CommandResult {
    let file = state.log_file.clone();
    let reopened = warren_env::blocking::spawn(move || crate::logging::reopen(file.as_ref()));
    reopened.await.map_err(Error::internal)?.map_err(failed)?;
    done()
}

/// `log_tail`: the last lines.
pub async fn tail(state: &NodeState, request: &Request) -> CommandResult {
    let path = file(state)?.path().to_owned();
    let count = request.number("number")?.unwrap_or(0);
    let read = warren_env::blocking::spawn(move || last_lines(&path, count));
    let lines = read.await.map_err(Error::internal)?.map_err(failed)?;
    Ok(Response::Rows(lines.into_iter().map(|line| -> Row { row([(LINE, Value::String(line))]) }).collect()))
}

fn last_lines(path: &Path, count: usize) -> io::Result<Vec<String>> {
    let mut file = File::open(path)?;
    let size = file.metadata()?.len();
    let mut back = FIRST.min(size);
    loop {
        file.seek(SeekFrom::Start(size - back))?;
        let mut bytes = Vec::new();
        file.by_ref().take(back).read_to_end(&mut bytes)?;
        let text = String::from_utf8_lossy(&bytes);
        let lines: Vec<&str> = text.lines().collect();
        // The first line that was read may be cut off, so read back until there is one line more than requested.
        if lines.len() > count || back >= size.min(MOST) {
            return Ok(lines[lines.len().saturating_sub(count)..].iter().map(|line| (*line).to_owned()).collect());
        }
        back = (back * 8).min(size).min(MOST);
    }
}

/// How far a log was read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Place {
    /// Which file it was, whatever its name is now.
    file: u64,
    /// Bytes of it.
    offset: u64,
}

/// `log_tail_stream`: what was logged since the place that the last reply named. The first reply names where the log
/// ends now.
pub async fn follow(state: &NodeState, request: &Request) -> CommandResult {
    let path = file(state)?.path().to_owned();
    let from = request.args.get("from").filter(|from| !from.is_null());
    let from: Option<Place> =
        from.map(|from| serde_json::from_value(from.clone())).transpose().map_err(Error::internal)?;
    let wait = request.args.get(POLL_TIMEOUT).and_then(Value::as_u64).unwrap_or_default();
    let deadline = Instant::now() + Duration::from_millis(wait.min(request.timeout_ms / 2));
    loop {
        let path = path.clone();
        let read = warren_env::blocking::spawn(move || news(&path, from));
        let (text, place) = read.await.map_err(Error::internal)?.map_err(failed)?;
        if from.is_none() || !text.is_empty() || Instant::now() >= deadline {
            return Ok(Response::Value(json!({"text": text, "from": place})));
        }
        tokio::time::sleep(POLL).await;
    }
}

/// Whole lines that follow a place, and the place behind them; without one, where the log ends.
fn news(path: &Path, from: Option<Place>) -> io::Result<(String, Place)> {
    let Some(from) = from else {
        let now = fs::metadata(path)?;
        return Ok((String::new(), Place { file: now.ino(), offset: now.len() }));
    };
    // Finish the file of the last read first, even if a rotation has renamed it.
    if let Some(file) = find(path, from.file) {
        let (text, place) = lines(&file, from.offset)?;
        if !text.is_empty() {
            return Ok((text, place));
        }
    }
    match fs::metadata(path) {
        Ok(now) if now.ino() != from.file || now.len() < from.offset => {
            // The log was rotated or truncated. Keep the old position while the new file is empty, since the node may
            // still be writing to the old file.
            let first = lines(path, 0)?;
            Ok(if first.0.is_empty() { (first.0, from) } else { first })
        }
        Ok(_) => Ok((String::new(), from)),
        // The log was renamed, and the node has not created the new file yet.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok((String::new(), from)),
        Err(error) => Err(error),
    }
}

/// A file by its number: the one at `path`, or one beside it.
fn find(path: &Path, file: u64) -> Option<PathBuf> {
    let is_it = |path: &Path| fs::metadata(path).is_ok_and(|found| found.ino() == file);
    if is_it(path) {
        return Some(path.to_owned());
    }
    fs::read_dir(path.parent()?).ok()?.filter_map(|entry| Some(entry.ok()?.path())).find(|path| is_it(path))
}

/// Whole lines from an offset on.
fn lines(path: &Path, offset: u64) -> io::Result<(String, Place)> {
    let mut file = File::open(path)?;
    let id = file.metadata()?.ino();
    let mut bytes = Vec::new();
    file.seek(SeekFrom::Start(offset))?;
    file.take(MOST).read_to_end(&mut bytes)?;
    let whole = bytes.iter().rposition(|byte| *byte == b'\n').map_or(0, |end| end + 1);
    // Leave an incomplete last line for the next read, unless that line alone fills the read limit.
    if whole > 0 || (bytes.len() as u64) < MOST {
        bytes.truncate(whole);
    }
    Ok((String::from_utf8_lossy(&bytes).into_owned(), Place { file: id, offset: offset + bytes.len() as u64 }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_lines_are_found_however_long_the_log_is() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("w.log");
        fs::write(&path, "one\ntwo\nthree\n").unwrap();
        assert_eq!(last_lines(&path, 2).unwrap(), ["two", "three"]);
        assert_eq!(last_lines(&path, 9).unwrap(), ["one", "two", "three"]);
        assert_eq!(last_lines(&path, 0).unwrap(), [""; 0]);
        let lines: Vec<String> = (0..5000).map(|n| format!("line {n}")).collect();
        fs::write(&path, lines.join("\n")).unwrap();
        assert_eq!(last_lines(&path, 4000).unwrap(), lines[1000..]);
    }

    #[test]
    fn a_log_is_followed_line_by_line_and_into_its_next_file() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("w.log");
        fs::write(&path, "old\n").unwrap();
        let (text, place) = news(&path, None).unwrap();
        assert_eq!(text, "");
        fs::write(&path, "old\nnew\nhal").unwrap();
        let (text, place) = news(&path, Some(place)).unwrap();
        assert_eq!(text, "new\n");
        let moved = directory.path().join("w.log.1");
        fs::rename(&path, &moved).unwrap();
        assert_eq!(news(&path, Some(place)).unwrap(), (String::new(), place));
        fs::write(&moved, "old\nnew\nhalf\n").unwrap();
        fs::write(&path, "next\n").unwrap();
        let (text, place) = news(&path, Some(place)).unwrap();
        assert_eq!(text, "half\n");
        let (text, place) = news(&path, Some(place)).unwrap();
        assert_eq!(text, "next\n");
        fs::write(&path, "cut\n").unwrap();
        assert_eq!(news(&path, Some(place)).unwrap().0, "cut\n");
    }
}
