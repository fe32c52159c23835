//! The schedule of a run's faults: what is broken when, for how long, and how. All of it follows from the seed.

use std::time::Duration;

use rand::RngExt;
use rand::seq::SliceRandom;
use rand_chacha::ChaCha8Rng;
use serde::{Deserialize, Serialize};

use super::draw;
use super::fault::{Aim, Fault};
use super::names;
use crate::host::Ability;
use crate::options::{Options, OptionsError};
use crate::random::Streams;

/// A fault that lasts less than this at the end of a run is left out.
const SHORTEST: Duration = Duration::from_secs(1);
/// The first fault comes before this share of the time is over, so that short runs have one too.
const FIRST_WITHIN: f64 = 0.3;
/// Pauses are at most so many times their mean.
const LONGEST_PAUSE: f64 = 3.0;
/// Of so many periods of `all`, one is without faults.
const ROUND: usize = 4;
/// Most nemeses that are at work together in a period of `all`.
const TOGETHER: usize = 3;

/// One fault of the schedule.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Planned {
    /// The nemesis's name and a number.
    pub id: String,
    /// Its name.
    pub nemesis: String,
    /// When it begins, counted from when faults begin.
    #[serde(rename = "at_ms", with = "milliseconds")]
    pub at: Duration,
    /// How long it lasts. What ends by itself may take less; what takes its time, such as a restart of all nodes, is
    /// broken off.
    #[serde(rename = "lasts_ms", with = "milliseconds")]
    pub lasts: Duration,
    /// Whether it is left out where the host cannot do it, instead of the run not being made.
    pub optional: bool,
    /// What is done.
    #[serde(flatten)]
    pub fault: Fault,
}

impl Planned {
    /// When it ends.
    pub fn end(&self) -> Duration {
        self.at + self.lasts
    }
}

mod milliseconds {
    use std::time::Duration;

    use serde::{Deserialize, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(duration: &Duration, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_u64(duration.as_millis() as u64)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Duration, D::Error> {
        u64::deserialize(deserializer).map(Duration::from_millis)
    }
}

/// A nemesis as it was asked for.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Asked {
    name: &'static str,
    aim: Option<Aim>,
}

/// The nemesis that a word asks for: its name, and behind a colon the nodes that it is for.
fn asked(text: &str, nodes: usize) -> Result<Asked, OptionsError> {
    let (name, aim) = text.split_once(':').map_or((text, None), |(name, aim)| (name, Some(aim)));
    let Some(name) = names::find(name) else { return Err(names::unknown(name)) };
    let aim = aim.map(Aim::parse).transpose()?;
    if let Some(Aim::Nodes(numbers)) = &aim
        && let Some(number) = numbers.iter().find(|number| **number >= nodes)
    {
        return Err(OptionsError::NoSuchNode { text: text.to_owned(), node: number + 1 });
    }
    if aim.is_some() && !draw::takes_aim(name) {
        return Err(OptionsError::TargetNotTaken { text: text.to_owned(), name });
    }
    Ok(Asked { name, aim })
}

/// The schedule of a run. An error says what is wrong with `--nemesis`.
pub fn plan(options: &Options, streams: &Streams) -> Result<Vec<Planned>, OptionsError> {
    let mut plan = Vec::new();
    let mut taking_turns = Vec::new();
    for text in &options.nemesis {
        let asked = asked(text, options.nodes)?;
        draw::possible(asked.name, options)?;
        match asked.name {
            "none" => {}
            "all" if options.fault_spacing.is_some() => return Err(OptionsError::SpacedMix),
            "all" => plan.extend(mixed(options, streams)),
            _ if options.fault_spacing.is_some() => taking_turns.push(asked),
            name => {
                let random = streams.stream(&format!("nemesis/{name}"));
                plan.extend(series(&asked, name, options, random, Duration::ZERO, options.faults_limit()));
            }
        }
    }
    if let Some(seconds) = options.fault_spacing {
        plan.extend(in_turns(&taking_turns, Duration::from_secs(seconds.into()), options, streams));
    }
    plan.sort_by(|a, b| (a.at, &a.id).cmp(&(b.at, &b.id)));
    plan.truncate(options.max_faults.unwrap_or(usize::MAX));
    Ok(plan)
}

/// What the host must be able to do for nemeses that were asked for by name. Of `all`, whatever it can do is done.
pub fn needs(nemeses: &[String]) -> Vec<Ability> {
    let abilities = |text: &String| {
        let name = text.split(':').next().unwrap_or_default();
        names::find(name).map(draw::needs).unwrap_or_default()
    };
    let mut all: Vec<Ability> = nemeses.iter().flat_map(abilities).collect();
    all.sort_unstable();
    all.dedup();
    all
}

/// Faults of one nemesis between two moments, one after the other.
fn series(
    asked: &Asked,
    prefix: &str,
    options: &Options,
    mut random: ChaCha8Rng,
    from: Duration,
    to: Duration,
) -> Vec<Planned> {
    let mut plan: Vec<Planned> = Vec::new();
    let mut now = from;
    loop {
        // Drawn whether it is used or not: a later limit of time does not shift what comes before it.
        let mut pause = pause(asked.name, options, &mut random);
        let drawn = draw::fault(asked.name, asked.aim.as_ref(), plan.len(), options, &mut random);
        if plan.is_empty() {
            pause = pause.min((to - from).mul_f64(FIRST_WITHIN));
        }
        let at = whole(now + pause);
        let left = to.saturating_sub(at);
        if left < SHORTEST {
            return plan;
        }
        let id = format!("{prefix}-{}", plan.len() + 1);
        let lasts = whole(drawn.lasts.min(left));
        // A fault without length and without a pause must still move the schedule on.
        now = (at + lasts).max(now + Duration::from_millis(1));
        plan.push(Planned { id, nemesis: asked.name.to_owned(), at, lasts, optional: false, fault: drawn.fault });
    }
}

/// One fault of each nemesis after the other, again and again, with `spacing` between them.
fn in_turns(nemeses: &[Asked], spacing: Duration, options: &Options, streams: &Streams) -> Vec<Planned> {
    let mut random = streams.stream("nemesis/turns");
    let mut plan = Vec::new();
    let mut at = Duration::ZERO;
    for (turn, asked) in nemeses.iter().cycle().enumerate() {
        let left = options.faults_limit().saturating_sub(at);
        if left < SHORTEST {
            break;
        }
        let round = turn / nemeses.len();
        let drawn = draw::fault(asked.name, asked.aim.as_ref(), round, options, &mut random);
        let lasts = whole(drawn.lasts.min(left));
        let id = format!("{}-{}", asked.name, turn + 1);
        plan.push(Planned { id, nemesis: asked.name.to_owned(), at, lasts, optional: false, fault: drawn.fault });
        at += (lasts + spacing).max(SHORTEST);
    }
    plan
}

fn whole(time: Duration) -> Duration {
    Duration::from_millis(time.as_millis() as u64)
}

/// Time without this nemesis's faults: exponential; for partitions, what the options say.
fn pause(name: &str, options: &Options, random: &mut ChaCha8Rng) -> Duration {
    let share = -(1.0 - random.random::<f64>()).ln();
    if draw::is_partition(name) {
        return Duration::from_secs_f64(options.time_before_partition.max(0.0));
    }
    Duration::from_secs_f64(options.nemesis_interval.max(0.1) * share.min(LONGEST_PAUSE))
}

/// Periods with some nemeses each, and some periods with none.
fn mixed(options: &Options, streams: &Streams) -> Vec<Planned> {
    let period = Duration::from_secs_f64(options.mix_period.max(1.0));
    let names: Vec<&'static str> =
        names::ALL.iter().map(|(name, _)| *name).filter(|name| draw::is_mixed(name, options)).collect();
    let mut random = streams.stream("nemesis/all");
    let mut plan = Vec::new();
    let mut number = 0;
    let mut begins = Duration::ZERO;
    let mut quiet = 0;
    while begins < options.faults_limit() {
        if number % ROUND == 0 {
            quiet = random.random_range(0..ROUND);
        }
        let mut order = names.clone();
        order.shuffle(&mut random);
        let count = if number % ROUND == quiet { 0 } else { random.random_range(1..=TOGETHER) };
        let ends = (begins + period).min(options.faults_limit());
        for name in order.into_iter().take(count) {
            let asked = Asked { name, aim: None };
            let prefix = format!("all-{}-{name}", number + 1);
            let own = streams.stream(&format!("nemesis/{prefix}"));
            plan.extend(series(&asked, &prefix, options, own, begins, ends));
        }
        (number, begins) = (number + 1, begins + period);
    }
    plan.iter_mut().for_each(|planned| planned.optional = true);
    plan
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        options: Options,
    }

    fn options(line: &str) -> Options {
        Line::parse_from(std::iter::once("run").chain(line.split_whitespace())).options
    }

    #[test]
    fn clients_work_on_without_faults_at_the_end() {
        for (line, last_s) in [("--time-limit 60", 45), ("--time-limit 60 --calm 5", 55), ("--time-limit 20", 10)] {
            for nemesis in ["partition-halves,kill", "all --mix-period 5"] {
                let plan = planned(&format!("--nemesis {nemesis} {line}"), 1);
                assert!(!plan.is_empty() && plan.iter().all(|planned| planned.end() <= Duration::from_secs(last_s)));
            }
        }
    }

    fn planned(line: &str, seed: u64) -> Vec<Planned> {
        plan(&options(line), &Streams::new(seed)).unwrap()
    }

    const PLAIN: &[&str] = &["none", "all", "rolling-upgrade"];

    #[test]
    fn every_nemesis_has_a_fault_in_a_short_run_and_all_end_in_time() {
        for (name, _) in names::ALL.iter().chain(names::HIDDEN).filter(|(name, _)| !PLAIN.contains(name)) {
            for (nodes, seconds) in [(3, 20), (5, 60), (7, 600)] {
                let plan = planned(&format!("--nemesis {name} --nodes {nodes} --time-limit {seconds}"), seconds);
                assert!(!plan.is_empty(), "{name}");
                let limit = Duration::from_secs(seconds);
                assert!(plan.iter().all(|planned| planned.end() <= limit && planned.nemesis == *name), "{name}");
                assert!(plan.windows(2).all(|two| two[0].end() <= two[1].at), "{name} overlaps itself");
                let needs = needs(&[(*name).to_owned()]);
                assert!(plan.iter().all(|planned| planned.fault.needs().iter().all(|need| needs.contains(need))));
            }
        }
    }

    #[test]
    fn a_plan_follows_from_the_seed_and_another_nemesis_does_not_shift_it() {
        let line = "--nemesis kill,partition-random-halves,clock --time-limit 300 --nodes 5";
        assert_eq!(planned(line, 7), planned(line, 7));
        assert_ne!(planned(line, 7), planned(line, 8));
        let mut more = planned(&line.replace("kill,", "kill,pause,disk-slow,"), 7);
        more.retain(|planned| !["pause", "disk-slow"].contains(&planned.nemesis.as_str()));
        assert_eq!(more, planned(line, 7));
        let longer = planned(&line.replace("300", "400"), 7);
        assert_eq!(longer[..10], planned(line, 7)[..10]);
    }

    #[test]
    fn a_plan_is_read_as_it_was_written() {
        let plan = planned("--nemesis all --time-limit 2000 --nodes 5", 3);
        let text = serde_json::to_string(&plan).unwrap();
        assert_eq!(serde_json::from_str::<Vec<Planned>>(&text).unwrap(), plan);
    }

    #[test]
    fn one_period_of_four_of_the_mix_is_quiet_and_every_nemesis_has_its_turn() {
        let plan = planned("--nemesis all --time-limit 36000 --nodes 5", 1);
        let mut busy = [false; 1200];
        for planned in &plan {
            let first = planned.at.as_secs() / 30;
            let last = (planned.end().as_millis() as u64 - 1) / 30_000;
            assert_eq!(first, last, "{planned:?} reaches over its period");
            busy[first as usize] = true;
            assert!(planned.optional);
        }
        assert!(busy.chunks(4).all(|round| round.iter().filter(|busy| !**busy).count() == 1));
        let options = options("--nodes 5");
        let mut missing: Vec<_> = names::ALL.iter().map(|(name, _)| *name).collect();
        missing.retain(|name| draw::is_mixed(name, &options) && plan.iter().all(|planned| planned.nemesis != *name));
        assert!(missing.is_empty(), "{missing:?}");
        assert!(needs(&["all".to_owned()]).is_empty());
    }

    #[test]
    fn partitions_come_and_last_as_the_options_say() {
        let line =
            "--nemesis partition-halves --time-before-partition 7 --partition-duration 4 --time-limit 60 --calm 0";
        let plan = planned(line, 1);
        let times: Vec<_> = plan.iter().map(|planned| (planned.at.as_secs(), planned.lasts.as_secs())).collect();
        assert_eq!(times, [(7, 4), (18, 4), (29, 4), (40, 4), (51, 4)]);
    }

    #[test]
    fn the_number_and_length_of_faults_can_be_fixed() {
        let plan = planned("--nemesis pause --fault-duration 3 --max-faults 2 --time-limit 600", 1);
        assert_eq!(plan.iter().map(|planned| planned.lasts).collect::<Vec<_>>(), [Duration::from_secs(3); 2]);
    }

    #[test]
    fn spaced_faults_come_one_at_a_time_and_in_turns() {
        let plan = planned("--nemesis kill,pause --fault-duration 10 --fault-spacing 8 --time-limit 60", 1);
        let turns: Vec<_> = plan.iter().map(|one| (one.id.as_str(), one.at.as_secs(), one.end().as_secs())).collect();
        assert_eq!(turns, [("kill-1", 0, 10), ("pause-2", 18, 28), ("kill-3", 36, 45)]);
    }

    #[test]
    fn what_is_not_known_is_said_with_what_may_be_meant() {
        let error = |line: &str| plan(&options(line), &Streams::new(1)).unwrap_err().to_string();
        assert!(error("--nemesis partition-halfs").contains("did you mean `partition-halves`"));
        assert!(error("--nemesis all --fault-spacing 1").contains("overlap"));
        assert!(error("--nemesis kill:4").contains("no node 4"));
        assert!(error("--nemesis kill:lots").contains("`lots`"));
        assert!(error("--nemesis rolling-restart:one").contains("by itself"));
        assert!(error("--nemesis rolling-upgrade").contains("--old-bin"));
        assert!(error("--nemesis partition-halves --nodes 1").contains("nodes"));
    }
}
