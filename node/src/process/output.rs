//! Writes to standard output and standard error. A closed pipe, as in `warren ctl help | head -1`, is not an error.

use std::borrow::Cow;
use std::fmt::Arguments;
use std::io::Write;

/// Writes control characters other than tab and line feed as `\u001b`, so that names which clients chose cannot drive a
/// terminal. JSON keeps its meaning.
pub fn escape_controls(text: &str) -> Cow<'_, str> {
    let is_unsafe = |c: char| c.is_control() && c != '\t' && c != '\n';
    if !text.contains(is_unsafe) {
        return text.into();
    }
    let mut out = String::with_capacity(text.len());
    for c in text.chars() {
        if is_unsafe(c) { out.push_str(&format!("\\u{:04x}", u32::from(c))) } else { out.push(c) }
    }
    out.into()
}

/// Prints text to standard output.
pub fn print(text: &str) {
    let mut out = std::io::stdout().lock();
    let _ = out.write_all(escape_controls(text).as_bytes()).and_then(|()| out.flush());
}

/// Prints a line to standard output.
pub fn line(text: Arguments<'_>) {
    heard(text);
}

/// Prints a line to standard output; false = nobody reads any more, which matters to who would print for ever.
pub fn heard(text: Arguments<'_>) -> bool {
    writeln!(std::io::stdout().lock(), "{}", escape_controls(&text.to_string())).is_ok()
}

/// Prints a line to standard error.
pub fn error_line(text: Arguments<'_>) {
    let _ = writeln!(std::io::stderr().lock(), "{}", escape_controls(&text.to_string()));
}

/// Whether standard output and standard error are one file, pipe or terminal, as after `2>&1`.
pub fn is_joined() -> bool {
    match (rustix::fs::fstat(std::io::stdout()), rustix::fs::fstat(std::io::stderr())) {
        (Ok(out), Ok(error)) => (out.st_dev, out.st_ino) == (error.st_dev, error.st_ino),
        _ => false,
    }
}

/// `println!` that does not mind if nobody reads.
macro_rules! say {
    ($($text:tt)*) => { $crate::process::output::line(format_args!($($text)*)) };
}

/// `eprintln!` that does not mind if nobody reads.
macro_rules! complain {
    ($($text:tt)*) => { $crate::process::output::error_line(format_args!($($text)*)) };
}
