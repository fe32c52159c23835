//! Values that are encrypted in the file: `encrypted:...`, with the passphrase that `config_entry_decoder.passphrase`
//! gives or names.

use super::problem::Problem;
use super::syntax::Assignment;
use crate::secrets::Scheme;

/// What stands before an encrypted value.
pub const PREFIX: &str = "encrypted:";
/// The keys that say how values are decrypted begin with this.
const DECODER: &str = "config_entry_decoder.";
/// Their pattern.
pub const KEYS: &str = "config_entry_decoder.*";

/// Replaces encrypted values by what they are, and takes out the keys that say how.
pub fn decrypt(assignments: &mut Vec<Assignment>, problems: &mut Vec<Problem>) {
    let (decoder, mut rest): (Vec<_>, Vec<_>) =
        std::mem::take(assignments).into_iter().partition(|assignment| assignment.name().starts_with(DECODER));
    let said = |name: &str| {
        let key = format!("{DECODER}{name}");
        decoder
            .iter()
            .rev()
            .find(|assignment| assignment.name() == key)
            .map_or("", |assignment| assignment.value.as_str())
    };
    for assignment in &decoder {
        let name = assignment.name();
        if !["passphrase", "cipher", "hash", "iterations"].contains(&&name[DECODER.len()..]) {
            problems.push(Problem::new(assignment.origin.clone(), format!("unknown key `{name}`")));
        }
    }
    let how = passphrase(said("passphrase")).and_then(|passphrase| {
        let scheme = Scheme::new(said("cipher"), said("hash"), said("iterations"));
        Ok((passphrase, scheme.map_err(|cause| DecoderError::Scheme { cause: cause.into() })?))
    });
    if let (Err(why), Some(assignment)) = (&how, decoder.first()) {
        problems.push(Problem::new(assignment.origin.clone(), why));
    }
    for assignment in rest.iter_mut() {
        let Some(encrypted) = assignment.value.strip_prefix(PREFIX) else { continue };
        let wrong = |why: &str| Problem::new(assignment.origin.clone(), format!("{}: {why}", assignment.name()));
        match &how {
            Ok((None, _)) => {
                problems.push(wrong("the value is encrypted, and config_entry_decoder.passphrase is not set"));
            }
            Ok((Some(passphrase), scheme)) => match scheme.decrypt_value(encrypted, passphrase) {
                Ok(value) => assignment.value = value,
                Err(why) => problems.push(wrong(&format!("the value cannot be decrypted: {why}"))),
            },
            // The error in the `config_entry_decoder` settings was reported above.
            Err(_) => {}
        }
    }
    *assignments = rest;
}

/// Why the keys of the decoder cannot be used.
#[derive(Debug, thiserror::Error)]
enum DecoderError {
    #[error("prompting for a passphrase is not supported: give the passphrase or file:PATH")]
    Prompt,
    #[error("cannot read the passphrase in `{path}`: {source}")]
    Unreadable { path: String, source: std::io::Error },
    #[error("{cause}")]
    Scheme { cause: Box<dyn std::error::Error + Send + Sync> },
}

/// The passphrase itself, or the first line of a file.
fn passphrase(value: &str) -> Result<Option<String>, DecoderError> {
    if value.is_empty() {
        return Ok(None);
    }
    let Some(path) = value.strip_prefix("file:") else {
        return match value {
            "prompt" => Err(DecoderError::Prompt),
            passphrase => Ok(Some(passphrase.to_owned())),
        };
    };
    let text = super::files::read(path.as_ref())
        .map_err(|source| DecoderError::Unreadable { path: path.to_owned(), source })?;
    Ok(Some(text.lines().next().unwrap_or_default().to_owned()))
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::problem::Origin;
    use crate::sealed;
    use crate::secrets::Term;
    use crate::syntax::{Line, SyntaxError, parse_line};

    fn values(text: &str) -> (Vec<(String, String)>, Vec<Problem>) {
        let mut problems = Vec::new();
        let assignment = |line| match parse_line(line, &|name| {
            Err(SyntaxError::UnsetVariable { name: name.to_owned() })
        }) {
            Ok(Line::Setting(key, value)) => Assignment { key, value, origin: Origin::line(Path::new("w.conf"), 1) },
            other => panic!("{other:?}"),
        };
        let mut assignments: Vec<_> = text.lines().map(assignment).collect();
        decrypt(&mut assignments, &mut problems);
        (assignments.into_iter().map(|assignment| (assignment.name(), assignment.value)).collect(), problems)
    }

    #[test]
    fn encrypted_values_are_read_with_the_passphrase_wherever_it_stands() {
        let value = Scheme::default().encrypt(&Term::Binary(b"guest".to_vec()), "secret", [3; 32]);
        for value in [value, sealed::seal("guest", "secret", [3; 28])] {
            let text =
                format!("default_pass = encrypted:{value}\nconfig_entry_decoder.passphrase = secret\nheartbeat = 5\n");
            let (values, problems) = values(&text);
            assert!(problems.is_empty(), "{problems:?}");
            assert_eq!(values[0], ("default_pass".to_owned(), "guest".to_owned()));
            assert_eq!(values.len(), 2);
        }
    }

    #[test]
    fn a_passphrase_file_may_come_from_any_editor() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for content in [&b"ab\r"[..], b"\xef\xbb\xbfab\r\n", b"\xff\xfea\0b\0\r\0\n\0"] {
            std::fs::write(&file, content).unwrap();
            assert_eq!(passphrase(&format!("file:{}", file.path().display())).unwrap().as_deref(), Some("ab"));
        }
    }

    #[test]
    fn what_cannot_be_decrypted_is_a_problem() {
        for text in [
            "default_pass = encrypted:AAAA\n",
            "default_pass = encrypted:AAAA\nconfig_entry_decoder.passphrase = secret\n",
            "default_pass = encrypted:v2:AAAA\nconfig_entry_decoder.passphrase = secret\n",
            "config_entry_decoder.passphrase = prompt\n",
            "config_entry_decoder.passphrase = file:/nonexistent\n",
            "config_entry_decoder.nonsense = 1\n",
        ] {
            assert_eq!(values(text).1.len(), 1, "{text}");
        }
    }
}
