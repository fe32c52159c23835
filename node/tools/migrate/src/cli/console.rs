//! Terminal output. Names come from a broker's clients, so control characters are escaped.

use std::io::Write;

/// Where a command prints.
pub struct Console<'a> {
    /// Standard output.
    pub out: &'a mut dyn Write,
    /// Standard error.
    pub err: &'a mut dyn Write,
}

impl Console<'_> {
    pub(crate) fn print(&mut self, text: &str) {
        line(self.out, text);
    }

    pub(crate) fn note(&mut self, text: &str) {
        line(self.err, text);
    }
}

fn line(out: &mut dyn Write, text: &str) {
    let mut line = String::with_capacity(text.len() + 1);
    for character in text.chars() {
        if character.is_control() { line.extend(character.escape_default()) } else { line.push(character) }
    }
    line.push('\n');
    // Ignore write errors, so that a closed pipe does not interrupt an import.
    let _ = out.write_all(line.as_bytes());
}
