//! The top of a run's page, for operators: the figures, the verdict, and what each fault and each queue came to.

use std::fmt::Write;

use super::svg::colours;
use super::{Run, escape};
use crate::check::outcome::Validity;
use crate::overview::{QueueRow, or_dash};

/// Findings that stand under the verdict. The details have the others.
const MOST_FINDINGS: usize = 5;

/// The figures, the verdict, and the warnings.
pub(super) fn head(run: &Run<'_>, page: &mut String) {
    let overview = &run.results.overview;
    let lost = overview.known_losses().unwrap_or_else(|| "unknown".to_owned());
    let figures = [
        ("confirmed", overview.confirmed.to_string(), "accepted by the cluster", false),
        ("lost", lost, "confirmed, and never consumed", overview.lost > 0),
        ("repeated", overview.repeated.to_string(), "acknowledged more than once", false),
        ("longest outage", or_dash(overview.longest_outage), "a test queue confirmed nothing", false),
    ];
    let with_majority = overview
        .longest_outage_with_majority
        .map(|outage| ("outage with a majority", outage.to_string(), "on nodes that kept a majority", false));
    page.push_str("<div class=\"figures\">\n");
    for (name, figure, meaning, is_bad) in figures.into_iter().chain(with_majority) {
        let class = if is_bad { " class=\"bad\"" } else { "" };
        let _ = writeln!(page, "<div><b{class}>{figure}</b>{name}<small>{meaning}</small></div>");
    }
    page.push_str("</div>\n");

    let verdict = run.results.valid;
    let _ = writeln!(page, "<div class=\"verdict {verdict}\">{}</div>", escape(&run.results.verdict()));
    let expect = &run.test.options.expect;
    if expect.verdict != Validity::Valid {
        let came = if run.results.is_as_expected(expect) { "was" } else { "was not" };
        let _ = writeln!(
            page,
            "<p>This run is a control, which is meant not to pass. Its result {came} the expected one.</p>"
        );
    }

    let examples = run.results.findings().into_iter();
    let further: String =
        examples.take(MOST_FINDINGS).skip(1).map(|example| format!("<li>{}</li>", escape(&example.what))).collect();
    if !further.is_empty() {
        let _ = writeln!(page, "<ul class=\"examples\">{further}</ul>");
    }
    for warning in overview.warnings() {
        let lines: Vec<String> = warning.lines().map(escape).collect();
        let _ = writeln!(page, "<p class=\"warning\">{}</p>", lines.join("<br>"));
    }
}

/// What clients saw of each fault.
pub(super) fn faults(run: &Run<'_>, page: &mut String) {
    let overview = &run.results.overview;
    let _ = writeln!(page, "<h2>Faults</h2>\n<p>{}</p>", overview.coverage());
    if run.faults.all.is_empty() {
        page.push_str("<p>Nothing was broken.</p>\n");
        return;
    }

    page.push_str(
        "<table><tr><th>fault</th><th>nodes</th><th class=\"num\">began at</th><th class=\"num\">lasted</th>\
         <th class=\"num\">outage</th><th class=\"num\">wait with majority</th><th class=\"num\">wait of bystander</th>\
         <th class=\"num\">evaluated</th></tr>\n",
    );
    let colours = colours(run.faults);
    for (fault, row) in run.faults.all.iter().zip(&overview.faults) {
        let colour = colours.get(fault.nemesis.as_str()).unwrap_or(&"#fff");
        let effect = match fault.effective {
            Some(false) => format!(" <span class=\"badge unknown\">no effect</span> {}", escape(&fault.why)),
            Some(true) | None => String::new(),
        };
        let lasted = fault.stop_ns.map_or("-".to_owned(), |stop| seconds(stop.saturating_sub(fault.start_ns)));
        let [nodes, outage, majority, bystander, judged] = row.cells();
        let _ = writeln!(
            page,
            "<tr><td><span class=\"swatch\" style=\"background:{colour}\"></span>{}{effect}</td><td>{nodes}</td>{}</tr>",
            escape(&fault.id),
            numbers([seconds(fault.start_ns), lasted, outage, majority, bystander, judged]),
        );
    }
    page.push_str(
        "</table>\n<p class=\"meta\">In an <i>outage</i>, one of the test's own queues confirmed nothing to any of its \
         publishers, perhaps because the fault left no majority, or because they all were on the nodes that it hit. \
         A <i>wait with majority</i> is the longest that a publisher on one of the other nodes waited for a confirm, \
         and 5 s fail the run. A <i>bystander</i> uses only its own node, which the fault spared, and 3 s fail the \
         run. Time in which the host stalled is shown, but fails nothing. A fault is <i>evaluated</i> if it left a \
         majority, and publishers used that majority for 5 s besides such time.</p>\n",
    );
}

/// The outages of an attached run, and those during each of the operator's faults.
pub(super) fn outages(run: &Run<'_>, page: &mut String) {
    let overview = &run.results.overview;
    let _ = writeln!(page, "<h2>Outages</h2>\n<p>{} {}</p>", overview.list_outages(), overview.coverage());
    if run.faults.all.is_empty() {
        return;
    }

    page.push_str(
        "<table><tr><th>fault</th><th class=\"num\">began at</th><th class=\"num\">healed at</th>\
         <th class=\"num\">outage</th></tr>\n",
    );
    for (fault, row) in run.faults.all.iter().zip(&overview.faults) {
        let cells = [seconds(fault.start_ns), fault.stop_ns.map_or("never".to_owned(), seconds), or_dash(row.outage)];
        let _ = writeln!(page, "<tr><td>{}</td>{}</tr>", escape(&fault.id), numbers(cells));
    }
    page.push_str("</table>\n");
}

fn seconds(ns: u64) -> String {
    format!("{:.1} s", ns as f64 / 1e9)
}

/// The queues of `--definitions`, those at risk first.
pub(super) fn queues(run: &Run<'_>, page: &mut String) {
    let mut rows: Vec<&QueueRow> = run.results.overview.queues.iter().collect();
    if rows.is_empty() {
        return;
    }
    rows.sort_by_key(|row| (row.risk.is_none(), row.queue.load.is_none()));

    page.push_str(
        "<h2>Your queues</h2>\n<table><tr><th>virtual host</th><th>queue</th><th>type</th><th>survives a node</th>\
         <th class=\"num\">replicas</th><th class=\"num\">confirmed</th><th class=\"num\">lost</th>\
         <th class=\"num\">outage</th></tr>\n",
    );
    for QueueRow { queue, risk, confirmed, lost, outage, .. } in rows {
        let outlasts = risk.as_ref().map_or("yes".to_owned(), |risk| format!("<b class=\"bad\">No.</b> It {risk}."));
        let load = match (queue.load, queue.is_covered) {
            (Some(_), _) => numbers([confirmed.to_string(), lost.to_string(), or_dash(*outage)]),
            (None, true) => "<td class=\"num\" colspan=\"3\">like a queue that was loaded</td>".to_owned(),
            (None, false) => "<td class=\"num\" colspan=\"3\">not loaded</td>".to_owned(),
        };
        let _ = writeln!(
            page,
            "<tr><td>{}</td><td>{}</td><td>{}</td><td>{outlasts}</td>{}{load}</tr>",
            escape(&queue.vhost),
            escape(&queue.name),
            escape(&queue.kind),
            numbers([queue.named_replicas.unwrap_or(queue.replicas).to_string()]),
        );
    }
    page.push_str(
        "</table>\n<p class=\"meta\">Each loaded queue has only one publisher, so its <i>outage</i> includes the time that \
         this publisher spent on a node that was paused or cut off. It does not count towards the longest outage \
         above.</p>\n",
    );
}

fn numbers(cells: impl IntoIterator<Item = String>) -> String {
    cells.into_iter().map(|cell| format!("<td class=\"num\">{cell}</td>")).collect()
}
