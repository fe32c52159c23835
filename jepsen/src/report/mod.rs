//! What is left of a run for people to read, and for other programs.
//!
//! | file | what it is |
//! |---|---|
//! | `results.json`, `results.edn` | the verdict, and each checker's with counts and examples; further examples are in `examples/` |
//! | `history.edn` | the history for programs that read EDN |
//! | `index.html` | the figures, the verdict and a timeline, then the details, on one page that needs nothing else |
//! | `timeline.html` | who did what when |
//! | `*.svg` | the plots alone |

mod edn;
mod impact;
mod page;
mod plots;
mod summary;
mod svg;
mod timeline;

use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::path::Path;

use crate::analysis::{self, Results, TestInfo};
use crate::check::faults::Faults;
use crate::check::outcome::MOST_SHOWN;
use crate::history::{self, Record};

pub use impact::Impact;

/// A run as the reports show it.
struct Run<'a> {
    test: &'a TestInfo,
    history: &'a [Record],
    faults: &'a Faults,
    results: &'a Results,
}

/// Judges what a run left in its directory, and writes the results and reports there. The same directory gives the same
/// verdict.
pub fn write(directory: &Path) -> io::Result<Results> {
    let test = TestInfo::read(directory)?;
    let history = history::read(&directory.join("history.jsonl"))?;
    let logs = analysis::alarms(directory)?;
    let results = analysis::analyse(&test, &history, &logs);
    let faults = Faults::of(&history);
    let run = Run { test: &test, history: &history, faults: &faults, results: &results };
    write_results(directory, &results)?;
    write_history(directory, &history)?;
    let plots = plots::all(&run);
    for plot in &plots {
        fs::write(directory.join(format!("{}.svg", plot.name)), &plot.svg)?;
    }
    fs::write(directory.join("timeline.html"), timeline::page(&run))?;
    fs::write(directory.join("index.html"), page::page(&run, &plots))?;
    Ok(results)
}

fn write_results(directory: &Path, results: &Results) -> io::Result<()> {
    let shown = serde_json::to_value(results.shown())?;
    fs::write(directory.join("results.json"), serde_json::to_vec_pretty(&shown)?)?;
    fs::write(directory.join("results.edn"), edn::of(&edn::question_mark(shown)))?;
    for (name, outcome) in &results.checkers {
        if outcome.examples.len() > MOST_SHOWN {
            let examples = directory.join("examples");
            fs::create_dir_all(&examples)?;
            let mut file = BufWriter::new(File::create(examples.join(format!("{}.jsonl", name.replace('/', "-"))))?);
            for example in &outcome.examples {
                writeln!(file, "{}", serde_json::to_string(example)?)?;
            }
            file.flush()?;
        }
    }
    Ok(())
}

fn write_history(directory: &Path, history: &[Record]) -> io::Result<()> {
    let mut file = BufWriter::new(File::create(directory.join("history.edn"))?);
    for record in history {
        writeln!(file, "{}", edn::of(&edn::record(record)?))?;
    }
    file.flush()
}

/// Text as HTML and SVG take it.
fn escape(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for letter in text.chars() {
        match letter {
            '<' => escaped.push_str("&lt;"),
            '>' => escaped.push_str("&gt;"),
            '&' => escaped.push_str("&amp;"),
            '"' => escaped.push_str("&quot;"),
            letter if (letter as u32) < 32 => escaped.push(' '),
            letter => escaped.push(letter),
        }
    }
    escaped
}

#[cfg(test)]
mod tests;
