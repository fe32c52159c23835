//! The page of a run: verdict, faults, plots.

use std::fmt::Write;

use serde_json::Value;

use super::plots::Drawn;
use super::svg::colours;
use super::{Run, escape};
use crate::check::faults::Fault;
use crate::check::outcome::{CheckResult, MOST_SHOWN, Validity};

/// Examples that are seen without unfolding.
const MOST_OPEN: usize = 6;

const STYLE: &str = "
:root{color-scheme:light}
*{box-sizing:border-box}
body{font:14px/1.5 system-ui,'Segoe UI',Helvetica,Arial,sans-serif;color:#222;margin:0;background:#f6f6f4}
main{max-width:1180px;margin:0 auto;padding:24px 28px 60px}
h1{font-size:21px;margin:0 0 2px}h2{font-size:16px;margin:34px 0 10px}
.meta{color:#666;margin:0 0 18px}
.verdict{display:flex;align-items:center;gap:14px;padding:14px 18px;border-radius:8px;color:#fff;font-size:18px;font-weight:600;margin:14px 0}
.verdict small{font-weight:400;font-size:14px;opacity:.92}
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
.num{text-align:right;font-variant-numeric:tabular-nums}
.plots svg{display:block;width:100%;height:auto;background:#fff;border:1px solid #e2e0dc;border-radius:6px;margin:0 0 14px}
.plots{max-width:980px}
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
    head(run, &mut page);
    page.push_str("<h2>Checkers</h2>\n<table><tr><th>checker</th><th>verdict</th><th>counts and examples</th></tr>\n");
    let mut checkers: Vec<_> = run.results.checkers.iter().collect();
    checkers.sort_by_key(|(name, outcome)| (std::cmp::Reverse(outcome.valid), !name.contains('/')));
    for (name, outcome) in checkers {
        checker(name, outcome, &mut page);
    }
    for (what, why) in &run.results.skipped {
        let _ = writeln!(page, "<tr><td>{}</td><td>skipped</td><td>{}</td></tr>", escape(what), escape(why));
    }
    page.push_str("</table>\n");
    faults(run, &mut page);
    page.push_str("<h2>Plots</h2>\n<div class=\"plots\">\n");
    plots.iter().for_each(|plot| page.push_str(&plot.svg));
    page.push_str("</div>\n<h2>Again</h2>\n");
    let _ = writeln!(page, "<code>{}</code>\n</main></body></html>", escape(&run.test.options.command_line()));
    page
}

fn head(run: &Run<'_>, page: &mut String) {
    let options = &run.test.options;
    let seconds = run.faults.last_ns / 1_000_000_000;
    let verdict = run.results.valid;
    let wrong = run.results.checkers.values().filter(|outcome| outcome.valid == verdict).count();
    let told = match verdict {
        Validity::Valid => format!("all {} checkers are content", run.results.checkers.len()),
        Validity::Unknown => format!("{wrong} of {} checkers saw too little", run.results.checkers.len()),
        Validity::Invalid => format!("{wrong} of {} checkers found something wrong", run.results.checkers.len()),
    };
    let expected = if run.results.is_as_expected(&options.expect) { "as expected" } else { "not as expected" };
    let _ = write!(
        page,
        "<p class=\"meta\">{} nodes, {seconds} s, {} records, seed {}</p>\n\
         <div class=\"verdict {verdict}\">{verdict}<small>{told}; {expected}</small></div>\n\
         <nav><a href=\"timeline.html\">timeline</a><a href=\"results.json\">results.json</a><a href=\"history.jsonl\">history.jsonl</a>\
         <a href=\"history.edn\">history.edn</a><a href=\"test.json\">test.json</a><a href=\"net.jsonl\">net.jsonl</a>\
         <a href=\"nodes/\">nodes</a><a href=\"harness.log\">harness.log</a></nav>\n",
        options.nodes,
        run.history.len(),
        run.test.seed
    );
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

fn faults(run: &Run<'_>, page: &mut String) {
    let _ = writeln!(page, "<h2>Faults ({})</h2>", run.faults.all.len());
    if run.faults.all.is_empty() {
        page.push_str("<p>Nothing was broken.</p>\n");
        return;
    }
    page.push_str("<table><tr><th>nemesis</th><th>fault</th><th>nodes</th><th class=\"num\">begin (s)</th><th class=\"num\">end (s)</th><th class=\"num\">lasted (s)</th><th>effect</th></tr>\n");
    let colours = colours(run.faults);
    for fault in &run.faults.all {
        row(fault, colours.get(fault.nemesis.as_str()).unwrap_or(&"#fff"), page);
    }
    page.push_str("</table>\n");
}

fn row(fault: &Fault, colour: &str, page: &mut String) {
    let seconds = |ns: u64| format!("{:.1}", ns as f64 / 1e9);
    let nodes: Vec<String> = fault.targets.iter().map(|node| (node + 1).to_string()).collect();
    let effect = match fault.effective {
        Some(true) => "seen".to_owned(),
        Some(false) => format!("<span class=\"badge unknown\">none</span> {}", escape(&fault.why)),
        None => "not looked at".to_owned(),
    };
    let _ = writeln!(
        page,
        "<tr><td><span class=\"swatch\" style=\"background:{colour}\"></span>{}</td><td>{}</td><td>{}</td><td class=\"num\">{}</td><td class=\"num\">{}</td><td class=\"num\">{}</td><td>{effect}</td></tr>",
        escape(&fault.nemesis),
        escape(&fault.id),
        nodes.join(" "),
        seconds(fault.start_ns),
        fault.stop_ns.map_or_else(|| "-".to_owned(), seconds),
        fault.stop_ns.map_or_else(|| "-".to_owned(), |stop| seconds(stop.saturating_sub(fault.start_ns))),
    );
}
