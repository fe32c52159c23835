//! The results of a drill, for people and as JSON.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use comfy_table::Table;
use serde_json::{Value, json};

use super::baseline::Baseline;
use super::fault::Fault;
use super::recording::Ending;
use super::risks::Risks;
use super::verdict::{Problem, Verdict};
use super::wording::{self, Remedy};

pub struct Report {
    pub risks: Risks,
    /// A fault was repeated because some of the program's work stops without one too.
    pub has_own_pauses: bool,
    planned: Vec<Fault>,
    /// The least wait for a recovery, in seconds.
    timeout: u16,
    /// What was done and its verdict, for the planned faults that have been tried.
    results: Vec<(String, Verdict)>,
    /// What the program did before the first fault.
    program: Option<String>,
}

/// A problem as the report states it.
struct Entry {
    text: String,
    faults: Vec<Fault>,
    advice: String,
    manual: &'static str,
}

impl Report {
    pub fn new(planned: &[Fault], timeout: u16) -> Self {
        Report {
            risks: Risks::default(),
            has_own_pauses: false,
            planned: planned.to_vec(),
            timeout,
            results: Vec::new(),
            program: None,
        }
    }

    pub fn describe_program(&mut self, baseline: &Baseline) {
        if self.program.is_none() {
            let description = wording::program(baseline);
            complain!("warren try: the program has settled: {description}");
            self.program = Some(description);
        }
    }

    /// Adds the result of the next planned fault.
    pub fn add(&mut self, event: String, verdict: Verdict) {
        self.results.push((event, verdict));
    }

    /// The program has failed just after it seemed to recover, which counts against the last fault that was caused.
    pub fn add_late_exit(&mut self, ending: Ending) {
        if let Some((_, verdict)) = self.results.iter_mut().rfind(|(event, _)| !event.is_empty()) {
            *verdict = Verdict::Failed(vec![Problem::Exited(ending)]);
        }
    }

    pub fn has_results(&self) -> bool {
        !self.results.is_empty()
    }

    pub fn has_judged_any(&self) -> bool {
        self.verdicts().any(|(_, verdict)| !matches!(verdict, Verdict::Unjudged(_)))
    }

    pub fn has_failures(&self) -> bool {
        self.verdicts().any(|(_, verdict)| matches!(verdict, Verdict::Failed(_)))
    }

    pub fn text(&self) -> String {
        let mut text = format!("\n{}\n", self.table());
        let problems = self.problems();
        for (index, problem) in problems.iter().enumerate() {
            let heading = if index == 0 { "\nProblems\n" } else { "" };
            let _ = writeln!(text, "{heading}  {}", problem.text);
            if problems.get(index + 1).is_none_or(|next| next.advice != problem.advice) {
                let _ = writeln!(text, "    {} See {}", problem.advice, problem.manual);
            }
        }

        for (index, (risk, names)) in self.risks.found.iter().enumerate() {
            let heading = if index == 0 { "\nRisks, which do not change the result\n" } else { "" };
            let (sentence, remedy) = wording::risk(*risk, names);
            let _ = writeln!(text, "{heading}  {sentence}\n    {} See {}", remedy.advice, remedy.manual);
        }
        format!("{text}\nNot judged\n  {}\n\n{}\n", self.doubts().join("\n  "), self.summary())
    }

    pub fn json(&self) -> String {
        let faults = self.rows().map(|(fault, event, result, seconds)| {
            let seconds = seconds.map(|seconds| (seconds * 10.0).round() / 10.0);
            let result = result.to_lowercase().replace(' ', "_");
            json!({"fault": fault, "event": event, "result": result, "recovery_seconds": seconds})
        });
        let problems = self.problems().into_iter().map(|Entry { text, faults, advice, manual }| {
            json!({"text": text, "faults": faults, "remedy": advice, "manual": manual})
        });
        let risks = self.risks.found.iter().map(|(risk, names)| {
            let (text, Remedy { advice, manual }) = wording::risk(*risk, names);
            json!({"risk": risk, "names": names, "text": text, "remedy": advice, "manual": manual})
        });

        let document = json!({
            "failed": self.has_failures(),
            "complete": self.results.len() == self.planned.len(),
            "summary": self.summary(),
            "program": self.program,
            "faults": faults.collect::<Value>(),
            "problems": problems.collect::<Value>(),
            "risks": risks.collect::<Value>(),
            "not_judged": self.doubts(),
        });
        format!("{document}\n")
    }

    fn verdicts(&self) -> impl Iterator<Item = (Fault, &Verdict)> {
        self.planned.iter().copied().zip(self.results.iter().map(|(_, verdict)| verdict))
    }

    /// Each planned fault with what was done, its result and the seconds until the recovery.
    fn rows(&self) -> impl Iterator<Item = (Fault, &str, &'static str, Option<f64>)> {
        self.planned.iter().enumerate().map(|(index, fault)| match self.results.get(index) {
            Some((event, Verdict::Recovered { interruption, .. })) => {
                (*fault, event.as_str(), "recovered", Some(*interruption))
            }
            Some((event, Verdict::Failed(_))) => (*fault, event.as_str(), "NOT RECOVERED", None),
            Some((event, Verdict::Unjudged(_))) => (*fault, event.as_str(), "not judged", None),
            None => (*fault, "", "not run", None),
        })
    }

    fn table(&self) -> String {
        let mut table = Table::new();
        table.load_style(comfy_table::presets::NOTHING);
        table.set_header(["fault", "what happened", "result", "back after"]);
        for (fault, event, result, seconds) in self.rows() {
            let seconds = seconds.map(|seconds| format!("{seconds:>8.1} s")).unwrap_or_default();
            table.add_row([fault.to_string(), event.to_owned(), result.to_owned(), seconds]);
        }
        table.trim_fmt()
    }

    /// One sentence for each problem, however many faults led to it.
    fn problems(&self) -> Vec<Entry> {
        let mut groups: Vec<(&Problem, Option<u16>, Remedy, Vec<Fault>)> = Vec::new();
        for (fault, verdict) in self.verdicts() {
            let Verdict::Failed(problems) = verdict else { continue };
            // The drill has waited in vain only for a program that kept running.
            let wait = (!problems.iter().any(|problem| matches!(problem, Problem::Exited(_)))).then_some(self.timeout);
            for problem in problems {
                let remedy = wording::remedy(problem, fault);
                // Compare the sentences, since those of MQTT leave out the queue, whose name may change at each start.
                let sentence = wording::problem(problem, wait, &[]);
                let same = groups.iter_mut().find(|(other, its_wait, its_remedy, _)| {
                    wording::problem(other, *its_wait, &[]) == sentence && *its_remedy == remedy
                });
                match same {
                    Some((.., faults)) if faults.contains(&fault) => {}
                    Some((.., faults)) => faults.push(fault),
                    None => groups.push((problem, wait, remedy, vec![fault])),
                }
            }
        }

        let entries = groups.into_iter().map(|(problem, wait, Remedy { advice, manual }, faults)| Entry {
            text: wording::problem(problem, wait, &faults),
            faults,
            advice: if wait.is_some() { format!("{advice} {}", wording::WAIT_LONGER) } else { advice.to_owned() },
            manual,
        });
        entries.collect()
    }

    fn doubts(&self) -> Vec<String> {
        let mut lines = Vec::new();
        let mut lost_idle = Vec::new();
        let mut quiet = BTreeSet::new();
        let mut slow = BTreeSet::new();
        for (fault, verdict) in self.verdicts() {
            match verdict {
                Verdict::Unjudged(doubt) => lines.push(format!("{fault}: {}", wording::doubt(*doubt))),
                Verdict::Recovered { idle_connections_lost, quiet_queues, slow_work, .. } => {
                    lost_idle.extend((*idle_connections_lost > 0).then(|| fault.to_string()));
                    // Temporary queues have new names after each fault, so name those of one fault only.
                    if quiet.is_empty() {
                        quiet.clone_from(quiet_queues);
                    }
                    if slow.is_empty() {
                        slow.clone_from(slow_work);
                    }
                }
                Verdict::Failed(_) => {}
            }
        }
        if !quiet.is_empty() {
            lines.push(wording::only_subscribed(&quiet));
        }
        if !slow.is_empty() {
            lines.push(wording::too_rare(&slow));
        }
        if !lost_idle.is_empty() {
            lines.push(wording::idle_connections(&wording::list(lost_idle)));
        }
        if self.has_own_pauses {
            lines.push(wording::OWN_PAUSES.to_owned());
        }
        lines.push(wording::UNSEEN.to_owned());
        lines
    }

    /// Counts the results, as in "Faults: 4 recovered, 2 not judged."
    fn summary(&self) -> String {
        let counted = ["recovered", "NOT RECOVERED", "not judged", "not run"].into_iter().filter_map(|wanted| {
            let count = self.rows().filter(|(_, _, result, _)| *result == wanted).count();
            (count > 0).then(|| format!("{count} {wanted}"))
        });
        format!("Faults: {}.", counted.collect::<Vec<_>>().join(", "))
    }
}
