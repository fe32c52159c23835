//! Draws the faults of each nemesis.

use std::time::Duration;

use rand::RngExt;
use rand::seq::SliceRandom;
use rand_chacha::ChaCha8Rng;

use super::fault::{Aim, Blip, Change, ClockStep, Fault, Form, Partition, Target};
use crate::host::{Ability, Cut, NodeIndex, Shape};
use crate::options::{Options, OptionsError};

/// A fault and how long it is to last.
pub(super) struct Drawn {
    pub(super) fault: Fault,
    pub(super) lasts: Duration,
}

/// A blip that is long enough for probes to see it; the first of each series is one.
const SEEN_BLIP_MS: u64 = 900;
/// Longest time that one node of a rolling restart may take.
const RESTART: Duration = Duration::from_secs(30);
/// Largest jump of a clock, in ms.
const HOUR_MS: i64 = 3_600_000;
/// What a slow node may send, in bits a second.
const SLOW_BITS: u64 = 256_000;

/// Whether it is a partition, whose times are options.
pub(super) fn is_partition(name: &str) -> bool {
    name.starts_with("partition-") || name == "nothing-happens"
}

/// Whether it can be told which nodes to choose.
pub(super) fn takes_aim(name: &str) -> bool {
    const TAKES: &[&str] = &[
        "kill",
        "pause",
        "power-loss",
        "clock",
        "packet",
        "slow-net",
        "disk-full",
        "disk-stall",
        "disk-slow",
        "disk-eio",
        "wipe",
        "partition-client",
    ];
    TAKES.contains(&name)
}

/// Whether `all` has it in its mix.
pub(super) fn is_mixed(name: &str, options: &Options) -> bool {
    let outside = ["none", "all", "partition-client", "slow-net", "rolling-upgrade", "relocation"];
    !outside.contains(&name) && possible(name, options).is_ok()
}

/// An error if the options do not allow it.
pub(super) fn possible(name: &str, options: &Options) -> Result<(), OptionsError> {
    let apart = is_partition(name) && name != "partition-client";
    let least = match name {
        "partition-majorities-ring" | "partition-bridge" => 3,
        "power-loss-then-pause" | "power-loss-leader-last" | "kill-all-outdated" | "member" | "relocation" | "wipe" => {
            3
        }
        _ if apart => 2,
        "leader-transfer" | "rolling-upgrade" => 2,
        _ => 1,
    };
    if options.nodes < least {
        return Err(OptionsError::TooFewNodes { name: name.to_owned(), needed: least });
    }
    if name == "rolling-upgrade" && options.old_bin.is_none() {
        return Err(OptionsError::MissingOldBinary);
    }
    Ok(())
}

/// What the host must be able to do.
pub(super) fn needs(name: &str) -> Vec<Ability> {
    match name {
        "partition-client" => vec![Ability::CutClients],
        name if is_partition(name) => vec![Ability::Cut, Ability::Reject],
        "packet" => vec![Ability::Delay, Ability::Loss, Ability::Disorder],
        "slow-net" => vec![Ability::Bandwidth],
        "power-loss" | "power-loss-all" | "power-loss-then-pause" => vec![Ability::PowerLoss],
        "power-loss-leader-last" => vec![Ability::PowerLoss, Ability::SlowSync],
        "kill-all-outdated" => vec![Ability::Cut],
        "disk-full" | "disk-full-leader" => vec![Ability::Fill],
        "disk-stall" => vec![Ability::Freeze],
        "disk-slow" => vec![Ability::SlowSync],
        "disk-eio" => vec![Ability::FailSync],
        _ => Vec::new(),
    }
}

/// The next fault of a nemesis, which is its `number`th, from 0.
pub(super) fn fault(name: &str, aim: Option<&Aim>, number: usize, options: &Options, random: &mut ChaCha8Rng) -> Drawn {
    let mut draw = Draw { aim, nodes: options.nodes, random };
    let drawn = draw.lasts(name, options);
    let lasts = options.fault_duration.map_or(drawn, |seconds| Duration::from_secs(seconds.into()));
    let fault = match name {
        name if is_partition(name) => draw.partition_of(name, number, lasts),
        "disk-full" | "disk-full-leader" | "disk-stall" | "disk-slow" | "disk-eio" => draw.disk(name),
        "kill" | "kill-all" | "pause" | "pause-leader" | "power-loss" | "power-loss-all" => draw.process(name),
        "power-loss-then-pause" => Fault::PowerLossThenPause { order: draw.order() },
        "kill-all-outdated" => Fault::Outdated { order: draw.order() },
        "power-loss-leader-last" => Fault::PowerLossLeaderLast { order: draw.order(), by_ms: draw.sync_ms() },
        "clock" => Fault::Clock { target: draw.target(&[Aim::One, Aim::Minority, Aim::Leader]), steps: draw.clock() },
        "packet" => {
            let target = draw.target(&[Aim::One, Aim::Leader, Aim::All]);
            Fault::Packets { target, shape: draw.shape() }
        }
        "slow-net" => Fault::Bandwidth { target: draw.target(&[Aim::One, Aim::Leader]), bits: SLOW_BITS },
        "member" => Fault::Member { candidates: draw.candidates(), order: draw.order_of(options.nodes + super::SPARE) },
        "relocation" => Fault::Member {
            candidates: vec![Change::Decommission, Change::Expand],
            order: draw.order_of(options.nodes + super::SPARE),
        },
        "wipe" => Fault::Wipe { target: draw.target(&[Aim::One]) },
        "leader-transfer" if draw.random.random_bool(0.5) => Fault::Transfer { order: draw.order() },
        "leader-transfer" => Fault::Drain { target: draw.target(&[Aim::Leader, Aim::MetaLeader]) },
        "rolling-restart" => Fault::Rolling { order: draw.order() },
        "rolling-upgrade" => Fault::Upgrade { order: draw.order() },
        _ => Fault::Flags { order: draw.order() },
    };
    Drawn { fault, lasts }
}

struct Draw<'a> {
    aim: Option<&'a Aim>,
    nodes: usize,
    random: &'a mut ChaCha8Rng,
}

impl Draw<'_> {
    fn between(&mut self, least: Duration, most: Duration) -> Duration {
        Duration::from_millis(self.random.random_range(least.as_millis() as u64..=most.as_millis() as u64))
    }

    fn seconds(&mut self, least: u64, most: u64) -> Duration {
        self.between(Duration::from_secs(least), Duration::from_secs(most))
    }

    fn lasts(&mut self, name: &str, options: &Options) -> Duration {
        let each = RESTART * options.nodes as u32;
        match name {
            "packet" | "slow-net" => Duration::from_secs_f64(options.partition_duration.max(0.1)),
            name if is_partition(name) => Duration::from_secs_f64(options.partition_duration.max(0.1)),
            "kill" | "kill-all" | "power-loss" | "power-loss-all" => self.seconds(0, 10),
            "wipe" => self.seconds(0, 5),
            "pause" | "pause-leader" => self.seconds(1, 20),
            "disk-stall" => self.seconds(1, 30),
            "power-loss-then-pause" | "power-loss-leader-last" | "disk-eio" => self.seconds(5, 15),
            "leader-transfer" => self.seconds(3, 10),
            "kill-all-outdated" => self.seconds(14, 18),
            "member" | "relocation" => Duration::from_secs(30),
            "rolling-restart" => each,
            // A cluster is upgraded once.
            "rolling-upgrade" => options.time_limit(),
            "flag" => Duration::from_secs(1),
            _ => self.seconds(5, 20),
        }
    }

    fn order_of(&mut self, nodes: usize) -> Vec<NodeIndex> {
        let mut order: Vec<_> = (0..nodes).collect();
        order.shuffle(self.random);
        order
    }

    fn order(&mut self) -> Vec<NodeIndex> {
        self.order_of(self.nodes)
    }

    fn any<T: Clone>(&mut self, of: &[T]) -> T {
        of[self.random.random_range(0..of.len())].clone()
    }

    /// The aim that was asked for, or one of these.
    fn target(&mut self, usual: &[Aim]) -> Target {
        let drawn = self.any(usual);
        Target { aim: self.aim.cloned().unwrap_or(drawn), order: self.order(), exact: self.aim.is_some() }
    }

    fn exactly(&mut self, aim: Aim) -> Target {
        Target { aim, order: self.order(), exact: true }
    }

    fn process(&mut self, name: &str) -> Fault {
        let usual = [Aim::One, Aim::One, Aim::Minority, Aim::Leader, Aim::MetaLeader, Aim::Majority];
        match name {
            "kill" => Fault::Kill { target: self.target(&usual) },
            "kill-all" => Fault::Kill { target: self.exactly(Aim::All) },
            "pause" => Fault::Pause { target: self.target(&usual) },
            "pause-leader" => Fault::Pause { target: self.exactly(Aim::Leader) },
            "power-loss" => Fault::PowerLoss { target: self.target(&[Aim::One, Aim::Leader, Aim::MetaLeader]) },
            _ => Fault::PowerLoss { target: self.exactly(Aim::All) },
        }
    }

    fn disk(&mut self, name: &str) -> Fault {
        let usual = [Aim::One, Aim::Leader];
        match name {
            "disk-full" => Fault::DiskFull { target: self.target(&usual) },
            "disk-full-leader" => Fault::DiskFull { target: self.exactly(Aim::Leader) },
            "disk-stall" => Fault::DiskStall { target: self.target(&usual) },
            "disk-slow" => {
                let by_ms = self.sync_ms();
                Fault::DiskSlow { target: self.target(&[Aim::One, Aim::Leader, Aim::Minority, Aim::All]), by_ms }
            }
            _ => Fault::DiskFailure { target: self.target(&usual) },
        }
    }

    /// By how much syncs are slow.
    fn sync_ms(&mut self) -> u64 {
        self.random.random_range(50..=500)
    }

    fn partition(&mut self, form: Form, front: Option<Aim>) -> Partition {
        let how = if self.random.random_bool(0.75) { Cut::Drop } else { Cut::Reject };
        Partition { form, order: self.order(), front, how }
    }

    fn partition_of(&mut self, name: &str, number: usize, lasts: Duration) -> Fault {
        let partition = match name {
            "partition-client" => {
                return Fault::Clients { target: self.target(&[Aim::One, Aim::Minority, Aim::Majority]) };
            }
            "partition-halves" | "nothing-happens" => {
                let mut partition = self.partition(Form::Halves, None);
                partition.order.sort_unstable();
                partition
            }
            "partition-random-halves" => self.partition(Form::Halves, None),
            "partition-random-node" => self.partition(Form::Alone, None),
            "partition-leader" => self.partition(Form::Alone, Some(Aim::Leader)),
            "partition-meta-leader" => self.partition(Form::Alone, Some(Aim::MetaLeader)),
            "partition-majorities-ring" => self.partition(Form::Ring, None),
            "partition-bridge" => self.partition(Form::Bridge, None),
            "partition-oneway" => self.one_way(number),
            _ => {
                let form = self.any(&[Form::Halves, Form::Alone, Form::Deaf(1), Form::Mute(1)]);
                let front = self.any(&[None, Some(Aim::Leader)]);
                let partition = self.partition(form, front);
                return Fault::Blips { partition, blips: self.blips(lasts) };
            }
        };
        if name == "nothing-happens" { Fault::Flushed(partition) } else { Fault::Partition(partition) }
    }

    /// Both orientations in turn, each for the leader, any one node and any half.
    fn one_way(&mut self, number: usize) -> Partition {
        let (first, front) = match self.random.random_range(0..3) {
            0 => (1, Some(Aim::Leader)),
            1 => (1, None),
            _ => ((self.nodes / 2).max(1), None),
        };
        let form = if number.is_multiple_of(2) { Form::Deaf(first) } else { Form::Mute(first) };
        self.partition(form, front)
    }

    fn blips(&mut self, lasts: Duration) -> Vec<Blip> {
        let mut blips = Vec::new();
        let mut sum = 0;
        while sum < lasts.as_millis() as u64 {
            let cut = self.random.random_range(100..=900);
            let cut_ms = if blips.is_empty() { SEEN_BLIP_MS } else { cut };
            let pause_ms = self.random.random_range(200..=2000);
            sum += cut_ms + pause_ms;
            blips.push(Blip { cut_ms, pause_ms });
        }
        blips
    }

    fn shape(&mut self) -> Shape {
        Shape {
            delay: Duration::from_millis(self.random.random_range(1..=200)),
            jitter: Duration::from_millis(self.random.random_range(0..=50)),
            loss: f64::from(self.random.random_range(1..=20)) / 100.0,
            reorder: f64::from(self.random.random_range(0..=10)) / 100.0,
            duplicate: f64::from(self.random.random_range(0..=10)) / 100.0,
            corrupt: 0.001,
        }
    }

    /// Some ms to an hour, either way, each order of magnitude as likely.
    fn jump(&mut self) -> i64 {
        let size = (HOUR_MS as f64).powf(self.random.random::<f64>()) as i64;
        if self.random.random_bool(0.5) { size } else { -size }
    }

    /// A jump, a drift, or a clock that flickers between right and wrong.
    fn clock(&mut self) -> Vec<ClockStep> {
        let ahead_ms = self.jump();
        let rate = 2_f64.powf(self.random.random_range(-1.0..=1.0));
        match self.random.random_range(0..3) {
            0 => vec![ClockStep { ahead_ms, rate: 1.0, lasts_ms: 0 }],
            1 => vec![ClockStep { ahead_ms: 0, rate: (rate * 100.0).round() / 100.0, lasts_ms: 0 }],
            _ => {
                let flicker = |number| ClockStep {
                    ahead_ms: if number % 2 == 0 { ahead_ms } else { 0 },
                    rate: 1.0,
                    lasts_ms: 2000,
                };
                (0..10).map(flicker).collect()
            }
        }
    }

    fn candidates(&mut self) -> Vec<Change> {
        let mut candidates = vec![Change::Join, Change::Forget, Change::Add, Change::Remove];
        candidates.shuffle(self.random);
        candidates
    }
}
