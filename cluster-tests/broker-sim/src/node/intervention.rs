//! What an operator does to a machine. A client's task can only ask for it, since one runtime cannot run or end another.

use std::path::Path;
use std::sync::Arc;

use warren_broker::membership::standalone::make_standalone;

use super::{DATA, HOSTS, Node, Unsynced, name};
use crate::process::Process;
use crate::trace::{note, violation};
use crate::world::World;

#[derive(Debug, Clone, Copy)]
pub enum Intervention {
    /// Cuts the power. From then on the node starts only when it is asked to, and may find that it has no cluster.
    GiveUp,
    ForceStandalone,
    /// Gives it an empty disk.
    Wipe,
    Start,
}

impl Node {
    /// Carries out what has been asked for.
    pub fn intervene(&mut self, world: &World) {
        for intervention in std::mem::take(&mut self.interventions) {
            note!("{intervention:?} at {}", HOSTS[self.number]);
            let seed = world.number(0..u64::MAX);
            match intervention {
                Intervention::GiveUp => {
                    self.is_given_up = true;
                    self.kill(Unsynced::Lost);
                }
                Intervention::ForceStandalone => {
                    self.is_given_up = false;
                    self.force_standalone(seed);
                }
                Intervention::Wipe => {
                    self.is_given_up = false;
                    self.replace_disk();
                }
                Intervention::Start => self.start(seed, &world.plan, &world.network),
            }
        }
    }

    fn force_standalone(&self, seed: u64) {
        let process = Process::new(HOSTS[self.number], seed, self.clock_offset_ms);
        process.host.attach(Arc::clone(&self.disk));
        process.host.attach(Arc::clone(&self.databases));

        let data = Path::new(DATA);
        if let Err(error) = process.run(async { make_standalone(&name(self.number), data, data) }) {
            violation!("force_standalone_boot failed: {error}");
        }
    }
}
