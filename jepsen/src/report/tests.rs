use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use clap::Parser;
use serde_json::json;

use super::*;
use crate::check::Validity;
use crate::history::{Actor, Kind, Recorder};
use crate::options::Options;

#[derive(Parser)]
struct Asked {
    #[command(flatten)]
    options: Options,
}

fn at(process: Actor, second: f64, kind: Kind, f: &str, value: serde_json::Value) -> (u64, Record) {
    let mut record = Record::new(process, kind, f, value);
    if process != Actor::Nemesis {
        record.workload = "queue".to_owned();
    }
    ((second * 1e9) as u64, record)
}

/// Half a minute of publishers and a consumer, with faults; one message is lost.
fn story() -> Vec<Record> {
    let mut all = vec![at(Actor::Nemesis, 0.0, Kind::Info, "phase", json!({"phase": "quiet"}))];
    for n in 0..1500u32 {
        let second = 0.5 + f64::from(n) * 0.02;
        let process = u64::from(n % 4);
        let slow = (8.0..10.0).contains(&second) || (18.0..21.0).contains(&second);
        let process = if slow { process + 10 } else { process };
        let took = if slow { 1.5 } else { 0.002 + f64::from(n * 7919 % 100) / 10_000.0 };
        let value = json!({"queue": 0, "value": format!("{process}-{n}")});
        let end = [Kind::Ok, Kind::Ok, Kind::Info][usize::from(slow) * (n as usize % 3)];
        all.push(at(Actor::Process(process), second, Kind::Invoke, "enqueue", value.clone()));
        all.push(at(Actor::Process(process), second + took, end, "enqueue", value));
        if n != 700 && (end == Kind::Ok || n % 2 == 0) {
            let got = json!({"queue": 0, "value": format!("{process}-{n}"), "consumer": 1, "redelivered": false, "acquired": 0});
            all.push(at(Actor::Process(9), second + took + 0.01, Kind::Ok, "dequeue", got.clone()));
            all.push(at(Actor::Process(9), second + took + 0.011, Kind::Ok, "ack", got));
        }
    }
    for (id, nemesis, from, to) in
        [(0, "partition-halves", 8.0, 13.0), (1, "kill", 18.0, 23.0), (2, "partition-halves", 26.0, 29.0)]
    {
        let value = json!({"id": format!("{nemesis}-{id}"), "targets": [id, 2], "effective": true});
        all.push(at(Actor::Nemesis, from, Kind::Info, &format!("{nemesis}-start"), value.clone()));
        all.push(at(Actor::Nemesis, to, Kind::Info, &format!("{nemesis}-stop"), value));
    }
    all.push(at(Actor::Nemesis, 35.0, Kind::Info, "gate", json!({"passed": true, "seconds": 1.5})));
    all.push(at(Actor::Nemesis, 32.5, Kind::Info, "phase", json!({"phase": "heal"})));
    let depth = json!({"queue": 0, "messages_ready": 0, "messages_unacknowledged": 0, "node": 0});
    all.push(at(Actor::Process(9), 36.0, Kind::Ok, "drain", depth));
    all.sort_by_key(|(time, _)| *time);
    (0..).zip(all).map(|(index, (time, record))| Record { index, time, ..record }).collect()
}

fn directory() -> tempfile::TempDir {
    let directory = tempfile::tempdir().unwrap();
    let options = Asked::parse_from(["run", "--nemesis", "partition-halves,kill", "--seed", "7"]).options;
    TestInfo::new(&options, json!({"net": "proxy"}), json!({})).write(directory.path()).unwrap();
    let lines: Vec<String> = story().iter().map(|record| serde_json::to_string(record).unwrap()).collect();
    fs::write(directory.path().join("history.jsonl"), lines.join("\n") + "\n").unwrap();
    directory
}

#[test]
fn a_stored_run_is_judged_again_with_the_same_verdict_and_examples() {
    let directory = directory();
    let first = write(directory.path()).unwrap();
    let lost = &first.checkers["queue/total-queue"];
    assert_eq!((first.valid, lost.count("lost"), lost.count("lost-middle")), (Validity::Invalid, 1, 1));
    assert!(lost.examples[0].what.contains("0-700"), "{:?}", lost.examples);
    assert_eq!(first.verdict_of("nemesis-effect"), Some(Validity::Valid));
    let stored: Results = serde_json::from_slice(&fs::read(directory.path().join("results.json")).unwrap()).unwrap();
    assert_eq!(stored, first.shown());
    assert_eq!(write(directory.path()).unwrap(), first);
    assert_eq!(first.only("total-queue").checkers.len(), 1);
}

#[test]
fn pages_need_nothing_else_and_name_faults_and_what_is_wrong() {
    let directory = directory();
    write(directory.path()).unwrap();
    let index = fs::read_to_string(directory.path().join("index.html")).unwrap();
    let outside = index.replace("xmlns=\"http://www.w3.org/2000/svg\"", "");
    assert!(
        !outside.contains("http://") && !outside.contains("https://") && !outside.contains("src="),
        "an external resource"
    );
    assert_eq!(index.matches("<svg").count(), 6);
    assert!(index.contains("partition-halves-0") && index.contains("message 0-700 is lost"));
    let timeline = fs::read_to_string(directory.path().join("timeline.html")).unwrap();
    assert!(timeline.contains("class=\"o ok bad\"") && timeline.contains("process 9"));
    for plot in ["confirms", "rate", "latency-raw", "latency-quantiles", "unavailability", "lost"] {
        let svg = fs::read_to_string(directory.path().join(format!("{plot}.svg"))).unwrap();
        assert!(svg.contains("width=\"900\" height=\"400\"") && svg.contains(">kill</text>"), "{plot}");
    }
    let edn = fs::read_to_string(directory.path().join("history.edn")).unwrap();
    assert_eq!(edn.lines().count(), story().len());
    assert!(edn.contains(":type :invoke") && edn.contains(":process :nemesis"));
}

#[test]
fn a_loss_fails_a_run_whose_host_stalled_throughout() {
    let mut history = story();
    let time = history.last().unwrap().time;
    let stall =
        Record::new(Actor::Nemesis, Kind::Info, crate::check::conditions::STALL, json!({"ms": time / 1_000_000}));
    history.push(Record { index: history.len() as u64, time, ..stall });

    let results = crate::analysis::analyse(&TestInfo::read(directory().path()).unwrap(), &history, &[]);
    assert_eq!(results.overview.judged_seconds, Some(0));
    assert!(results.verdict().starts_with("FAILED") && results.verdict().contains("message 0-700 is lost"));
}

#[test]
fn the_page_opens_with_its_figures_and_a_timeline_and_folds_the_checkers_away() {
    let directory = directory();
    let overview = write(directory.path()).unwrap().overview;
    assert_eq!((overview.lost, overview.repeated, overview.faults.len()), (1, 0, 3));
    let outages: Vec<u64> = overview.faults.iter().map(|fault| fault.outage.unwrap().ms / 1000).collect();
    assert_eq!(outages, [1, 1, 0]);

    let index = fs::read_to_string(directory.path().join("index.html")).unwrap();
    let parts = [
        "</b>confirmed",
        ">1</b>lost",
        "</b>repeated",
        "</b>longest outage",
        "</b>outage with a majority",
        "FAILED",
        "Confirms and faults",
        "<details>",
        "lost-postfix",
    ];
    assert!(parts.map(|part| index.find(part).expect(part)).is_sorted());
}

fn chromium() -> Option<PathBuf> {
    let paths: Vec<PathBuf> = env::split_paths(&env::var_os("PATH")?).collect();
    let chosen = env::var("CHROMIUM").unwrap_or_else(|_| "chromium".to_owned());
    let names = [chosen.as_str(), "chromium-browser", "google-chrome"];
    names.iter().flat_map(|name| paths.iter().map(move |path| path.join(name))).find(|path| path.is_file())
}

/// What a page is in a browser that has run it.
fn rendered(browser: &Path, page: &Path) -> String {
    let profile = tempfile::tempdir().unwrap();
    let output = Command::new(browser)
        .args(["--headless", "--no-sandbox", "--disable-gpu", "--dump-dom"])
        .arg(format!("--user-data-dir={}", profile.path().display()))
        .arg(format!("file://{}", page.display()))
        .output()
        .unwrap();
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[test]
fn a_browser_shows_the_pages() {
    let browser = chromium().expect("`make setup` installs Chromium");
    let directory = directory();
    write(directory.path()).unwrap();
    let index = rendered(&browser, &directory.path().join("index.html"));
    assert!(index.contains("Latency quantiles") && index.matches("</svg>").count() == 6, "{index}");
    assert!(rendered(&browser, &directory.path().join("timeline.html")).contains("process 9"));
    if let Some(keep) = env::var_os("WARREN_KEEP_REPORT") {
        fs::create_dir_all(&keep).unwrap();
        for file in fs::read_dir(directory.path()).unwrap().flatten().filter(|file| file.path().is_file()) {
            fs::copy(file.path(), Path::new(&keep).join(file.file_name())).unwrap();
        }
    }
}

#[test]
fn a_recorded_history_is_read_back_by_the_report() {
    let directory = directory();
    let recorder = Recorder::create(&directory.path().join("history.jsonl")).unwrap();
    recorder.add(Record::new(Actor::Nemesis, Kind::Info, "phase", json!({"phase": "quiet"})));
    recorder.finish().unwrap();
    let results = write(directory.path()).unwrap();
    assert_eq!(results.valid, Validity::Unknown, "{results}");
}
