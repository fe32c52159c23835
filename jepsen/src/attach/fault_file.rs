//! The file of `--faults`: `NAME.begin = COMMAND` and `NAME.heal = COMMAND` for each fault, and comment lines.

use std::io;
use std::path::Path;

use warren_config::encoding;

/// A fault, as two commands for `sh -c`.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Fault {
    pub(super) name: String,
    pub(super) begin: String,
    pub(super) heal: String,
}

/// What is wrong with the file. No variant quotes a command, which may hold a password.
#[derive(Debug, thiserror::Error)]
pub(super) enum FileError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(
        "line {line}: expected NAME.begin = COMMAND or NAME.heal = COMMAND, with a name of letters, digits, - and _"
    )]
    Syntax { line: usize },
    #[error("line {line}: a command must be on one line")]
    Continued { line: usize },
    #[error("line {line}: {key} is given twice")]
    Duplicate { line: usize, key: String },
    #[error("{name} needs both {name}.begin and {name}.heal; the command `true` does nothing")]
    Unpaired { name: String },
    #[error("it names no fault")]
    Empty,
}

/// The faults in the order of their first lines.
pub(super) fn read(path: &Path) -> Result<Vec<Fault>, FileError> {
    parse(&encoding::read_to_string(path)?)
}

fn parse(text: &str) -> Result<Vec<Fault>, FileError> {
    let text = text.replace("\r\n", "\n");
    let mut faults: Vec<Fault> = Vec::new();
    for (line, text) in (1..).zip(text.split(['\n', '\r']).map(str::trim)) {
        if text.is_empty() || text.starts_with('#') {
            continue;
        }
        let (name, step, command) = split(text).ok_or(FileError::Syntax { line })?;
        if command.ends_with('\\') {
            return Err(FileError::Continued { line });
        }

        let place = faults.iter().position(|fault| fault.name == name).unwrap_or(faults.len());
        if place == faults.len() {
            faults.push(Fault { name: name.to_owned(), ..Fault::default() });
        }
        let slot = match step {
            "begin" => &mut faults[place].begin,
            "heal" => &mut faults[place].heal,
            _ => return Err(FileError::Syntax { line }),
        };
        if !slot.is_empty() {
            return Err(FileError::Duplicate { line, key: format!("{name}.{step}") });
        }
        command.clone_into(slot);
    }

    if let Some(fault) = faults.iter().find(|fault| fault.begin.is_empty() || fault.heal.is_empty()) {
        return Err(FileError::Unpaired { name: fault.name.clone() });
    }
    if faults.is_empty() { Err(FileError::Empty) } else { Ok(faults) }
}

/// The name, the step and the command of a line.
fn split(line: &str) -> Option<(&str, &str, &str)> {
    let (key, command) = line.split_once('=')?;
    let (name, step) = key.trim().split_once('.')?;
    let is_name = !name.is_empty() && name.chars().all(|letter| letter.is_alphanumeric() || "-_".contains(letter));
    is_name.then_some((name, step, command.trim()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_are_taken_as_written_whatever_the_editor() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "\u{feff}# one\r\n\r\n cut.heal=up '#1'\r\ncut.begin\t= A=b down \r\n").unwrap();
        let faults = read(file.path()).unwrap();
        assert_eq!(faults, [Fault { name: "cut".into(), begin: "A=b down".into(), heal: "up '#1'".into() }]);
    }

    #[test]
    fn a_mistake_is_named_before_any_command_runs() {
        for (text, expected) in [
            ("# nothing", "no fault"),
            ("a.begin = x\na.heal =", "needs both"),
            ("a.begin = x\na.begin = y", "line 2: a.begin is given twice"),
            ("a.begin = x\na.end = y", "line 2: expected"),
            ("<b>.begin = x", "line 1: expected"),
            ("a.begin = x \\\n y", "one line"),
        ] {
            let error = parse(text).unwrap_err().to_string();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }

    #[test]
    fn the_example_for_compose_is_valid() {
        assert_eq!(parse(include_str!("../../../node/packaging/compose/faults.conf")).unwrap().len(), 4);
    }
}
