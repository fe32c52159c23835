//! The page of a run: what an operator needs first, and the checkers' details folded away.

use std::fmt::Write;

use serde_json::Value;

use super::plots::{CONFIRMS, Drawn};
use super::{Run, escape, summary};
use crate::check::outcome::{CheckResult, MOST_SHOWN};

/// Examples that are seen without unfolding.
const MOST_OPEN: usize = 6;

const STYLE: &str = "
:root{color-scheme:light}
*{box-sizing:border-box}
body{font:14px/1.5 system-ui,'Segoe UI',Helvetica,Arial,sans-serif;color:#222;margin:0;background:#f6f6f4}
main{max-width:1040px;margin:0 auto;padding:24px 28px 60px}
h1{font-size:21px;margin:0 0 2px}h2{font-size:16px;margin:34px 0 10px}
.meta{color:#666;margin:0 0 18px}
.verdict{display:flex;align-items:center;gap:14px;padding:14px 18px;border-radius:8px;color:#fff;font-size:16px;font-weight:600;margin:14px 0;overflow-wrap:anywhere}
.figures{display:grid;grid-template-columns:repeat(auto-fit,minmax(160px,1fr));gap:12px}
.figures div{background:#fff;border:1px solid #e2e0dc;border-radius:8px;padding:10px 16px;font-weight:600}
.figures b{display:block;font-size:30px;line-height:1.2}.figures small{display:block;font-weight:400;color:#666}
.bad{color:#c9302c}table+.meta{margin-top:8px;font-size:13px}
.warning{background:#fff6dd;border-left:4px solid #c58200;padding:8px 14px;overflow-wrap:anywhere}
main>details{margin-top:10px}
.valid{background:#2b8a4b}.unknown{background:#c58200}.invalid{background:#c9302c}
table{border-collapse:collapse;width:100%;background:#fff;border:1px solid #e2e0dc;border-radius:6px}
th,td{text-align:left;vertical-align:top;padding:6px 10px;border-bottom:1px solid #eeece8}
th{font-weight:600;color:#555;background:#faf9f7;font-size:13px}
tr:last-child td{border-bottom:0}
.badge{display:inline-block;min-width:64px;text-align:center;color:#fff;border-radius:4px;padding:1px 8px;font-size:12px;font-weight:600}
.counts{color:#555;font-size:13px}.counts b{font-weight:600;color:#222}.counts span{margin-right:14px;white-space:nowrap;display:inline-block}
details summary{cursor:pointer;color:#1b5fa8;font-size:13px}
ul.examples{margin:6px 0 2px;padding-left:18px;font-size:13px}ul.examples li{margin:2px 0;overflow-wrap:anywhere}
.swatch{display:inline-block;width:11px;height:11px;border:1px solid #0003;margin-right:7px;vertical-align:-1px}
.num{text-align:right;white-space:nowrap;font-variant-numeric:tabular-nums}
.plots svg{display:block;width:100%;height:auto;background:#fff;border:1px solid #e2e0dc;border-radius:6px;margin:0 0 14px}
code{font:12.5px ui-monospace,Menlo,Consolas,monospace;background:#fff;border:1px solid #e2e0dc;border-radius:4px;padding:8px 10px;display:block;overflow-x:auto;white-space:nowrap}
a{color:#1b5fa8}nav a{margin-right:16px}
";

/// The page.
pub(super) fn page(run: &Run<'_>, plots: &[Drawn]) -> String {
    let title = escape(&format!("{} + {}", run.test.options.workload.join(", "), run.test.options.nemesis.join(", ")));
    let mut page = format!(
        "<!doctype html>\n<html lang=\"en\"><head><meta charset=\"utf-8\"><meta name=\"viewport\" content=\"width=device-width\">\n\
         <title>{title}</title><style>{STYLE}</style></head><body><main>\n<h1>{title}</h1>\n"
    );
    let seconds = run.results.overview.seconds;
    let cluster = match &run.test.attached {
        Some(attachment) => escape(&attachment.uris.join(", ")),
        None => format!("{} nodes", run.test.options.nodes),
    };
    let _ = writeln!(page, "<p class=\"meta\">{cluster}, {seconds} s of load, seed {}</p>", run.test.seed);
    summary::head(run, &mut page);
    let (timeline, plots): (Vec<&Drawn>, Vec<&Drawn>) = plots.iter().partition(|plot| plot.name == CONFIRMS);
    draw(&timeline, &mut page);
    if run.test.attached.is_some() {
        summary::outages(run, &mut page);
    } else {
        summary::faults(run, &mut page);
    }
    summary::queues(run, &mut page);

    if !run.results.skipped.is_empty() {
        page.push_str("<h2>Left out</h2>\n<ul class=\"examples\">");
        for (what, why) in &run.results.skipped {
            let _ = write!(page, "<li>{}: {}</li>", escape(what), escape(why));
        }
        page.push_str("</ul>\n");
    }
    if run.test.attached.is_none() {
        let _ = writeln!(page, "<h2>To run it again</h2>\n<code>{}</code>", escape(&run.test.options.command_line()));
    }

    page.push_str("<h2>Details</h2>\n");
    links(run, &mut page);
    page.push_str("<details><summary>Each checker's counts and findings</summary>\n");
    page.push_str("<table><tr><th>checker</th><th>verdict</th><th>counts and examples</th></tr>\n");
    let mut checkers: Vec<_> = run.results.checkers.iter().collect();
    checkers.sort_by_key(|(name, outcome)| (std::cmp::Reverse(outcome.valid), !name.contains('/')));
    for (name, outcome) in checkers {
        checker(name, outcome, &mut page);
    }
    page.push_str("</table></details>\n<details><summary>Rates and latencies of all operations</summary>\n");
    draw(&plots, &mut page);
    page.push_str("</details>\n</main></body></html>\n");
    page
}

fn draw(plots: &[&Drawn], page: &mut String) {
    page.push_str("<div class=\"plots\">\n");
    plots.iter().for_each(|plot| page.push_str(&plot.svg));
    page.push_str("</div>\n");
}

fn links(run: &Run<'_>, page: &mut String) {
    let mut files = vec!["timeline.html", "results.json", "history.jsonl", "history.edn", "test.json", "harness.log"];
    if run.test.attached.is_none() {
        files.extend(["net.jsonl", "nodes/"]);
    }

    page.push_str("<nav>");
    for file in files {
        let _ = write!(page, "<a href=\"{file}\">{file}</a>");
    }
    page.push_str("</nav>\n");
}

fn checker(name: &str, outcome: &CheckResult, page: &mut String) {
    let _ = write!(
        page,
        "<tr><td>{}</td><td><span class=\"badge {v}\">{v}</span></td><td><div class=\"counts\">",
        escape(name),
        v = outcome.valid
    );
    for (count, value) in outcome.counts.iter().filter(|(_, value)| !value.is_null()) {
        let _ = write!(page, "<span>{} <b>{}</b></span>", escape(count), escape(&number(value)));
    }
    page.push_str("</div>");
    let examples = outcome.examples.iter().take(MOST_SHOWN).map(|example| {
        let link =
            example.at.map_or_else(String::new, |at| format!(" <a href=\"timeline.html#r{at}\">record {at}</a>"));
        format!("<li>{}{link}</li>", escape(&example.what))
    });
    let all: Vec<String> =
        outcome.unknown.iter().map(|why| format!("<li>{}</li>", escape(why))).chain(examples).collect();
    let (open, folded) = all.split_at(all.len().min(MOST_OPEN));
    if !open.is_empty() {
        let _ = write!(page, "<ul class=\"examples\">{}</ul>", open.concat());
    }
    if !folded.is_empty() {
        let count = folded.len();
        let folded = folded.concat();
        let _ = write!(page, "<details><summary>{count} more</summary><ul class=\"examples\">{folded}</ul></details>");
    }
    let left = outcome.wrong.saturating_sub(MOST_SHOWN as u64);
    if left > 0 {
        let _ = write!(
            page,
            "<div class=\"counts\">and {left} more in <a href=\"examples/{0}.jsonl\">examples/{0}.jsonl</a></div>",
            escape(&name.replace('/', "-"))
        );
    }
    page.push_str("</td></tr>\n");
}

fn number(value: &Value) -> String {
    match value {
        Value::Number(number) if number.is_f64() => format!("{:.2}", number.as_f64().unwrap_or(0.0)),
        Value::Object(fields) if fields.is_empty() => "-".to_owned(),
        Value::Object(fields) => {
            let fields: Vec<String> = fields.iter().map(|(name, value)| format!("{name}: {}", number(value))).collect();
            fields.join(", ")
        }
        other => other.to_string(),
    }
}
