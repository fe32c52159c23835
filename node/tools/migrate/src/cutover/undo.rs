//! Undoes the steps of a cutover, from the latest back.

use clap::ValueEnum;

use super::changes::Direction;
use super::link_receipts::LinkReceipt;
use super::{Cutover, Step};
use crate::definitions::Definitions;
use crate::error::{Error, Result, Status};
use crate::report::Report;
use crate::transfer::{self, Journal, Transfer};

impl Cutover<'_, '_> {
    pub(super) fn back_to(&mut self, first: Step) -> Result<Status> {
        self.watch()?;
        if self.state.done > Step::Cleanup as usize {
            self.state.linked.iter_mut().for_each(LinkReceipt::reset_counts);
            self.update_held_back()?;
        }

        let begun = Step::value_variants().iter().take(self.state.done + usize::from(self.state.begun));
        for &step in begun.rev().filter(|step| **step >= first) {
            self.reach(step as usize, true)?;
            if !self.undo(step)? {
                return Ok(Status::Failed);
            }
            self.reach(step as usize, false)?;
            self.console.print(&format!("{}: undone", step.name()));
        }

        // Reopen the way back, which the drain has closed.
        if self.is_two_way() && self.state.done > Step::Federation as usize {
            self.federate()?;
        }
        // An undo of `federation` has restored the source before it moved the messages.
        if matches!(first, Step::Consumers | Step::Publishers) && self.state.done > Step::Federation as usize {
            let problems = self.restore_source()?;
            problems.iter().for_each(|line| self.console.print(&format!("  {line}")));
            if !problems.is_empty() && !self.options.accept.contains(&first) {
                let step = first.name();
                self.console
                    .note(&format!("Not everything is back in the source. Resolve this, or add --accept {step}."));
                return Ok(Status::Failed);
            }
        }
        Ok(Status::Ok)
    }

    /// Returns whether the step is undone.
    fn undo(&mut self, step: Step) -> Result<bool> {
        match step {
            Step::Cleanup => {
                for path in self.state.held_back.keys() {
                    self.target.api.delete(path)?;
                    self.console.print(&format!("  removed {path}, which the undo of publishers sets in the source"));
                }
                self.federate()?;
            }
            Step::Verify => _ = self.state.accepted.remove(&step.name()),
            Step::Drain => {
                Transfer::new(&self.source.api, &self.transfer(self.state.vhosts.clone()), self.stop, self.console)
                    .restore()?;
                self.audit().into_iter().for_each(|line| self.lose(line));
                self.watch()?;
                self.state.ledger = self.ledger_with_doubts();
                self.state.drained.clear();
                self.state.counts = None;
                self.state.accepted.clear();
            }
            Step::Publishers | Step::Consumers => {
                self.console.note(&format!("Move the {} back to the source.", step.name()))
            }
            // Move messages back, because the target's queues may have received some since federation began.
            Step::Federation => return self.move_back(),
            Step::Definitions => {
                self.forget_looks();
                self.sync(&Definitions::new(), self.options.on_conflict, Report::default())?;
                // The plan's next cutover may move other virtual hosts, with other options.
                self.state.choices = None;
                self.state.federated.clear();
                self.state.held_back.clear();
            }
        }
        Ok(true)
    }

    /// Moves the target's messages back to the source. Returns true if all are accounted for, or the operator has
    /// accepted the rest.
    fn move_back(&mut self) -> Result<bool> {
        // Comparing definitions refreshes `state.vhosts`. Restore it, so that the undo covers the same virtual hosts as
        // the cutover did.
        let vhosts = self.state.vhosts.clone();
        let differ = self.definitions_differ(Direction::Back);
        self.state.vhosts = vhosts;
        self.save()?;
        if differ? {
            return Ok(false);
        }

        self.unfederate()?;
        self.forget_looks();
        let unrestored = self.restore_source()?;

        let vhosts = self.state.vhosts.iter().map(|(old, new)| (new.clone(), old.clone())).collect();
        let options = transfer::Options { is_cutover: true, ..self.transfer(vhosts) };
        let earlier = self.state.returned.clone();
        let path = self.options.file("state");
        let mut save = |accounts| {
            self.state.returned = accounts;
            self.state.save(&path)
        };
        let mut transfer = Transfer::new(&self.target.api, &options, self.stop, self.console);
        transfer.journal = Journal::Cutover(&mut save);
        transfer.resume(earlier);
        transfer.target_api = Some(self.source.api.clone());
        let moved = transfer.run(Some(self.target.amqp.clone()), &mut self.source.amqp);
        for loss in transfer.into_losses() {
            self.state.returned.iter_mut().for_each(|account| account.sources.forget(&loss.queue));
            self.lose(format!("the target's {}", loss.line));
        }
        self.note_unverified();
        let has_losses = self.has_losses(Step::Federation)?;
        let is_moved = match moved {
            Err(error @ Error::GaveUp(_)) => {
                self.console.note(&format!("The transfer {error}"));
                false
            }
            moved => moved? == Status::Ok,
        };
        let uncopied = [unrestored, self.streams_ahead()?, self.retained_ahead()?].concat();
        uncopied.iter().for_each(|line| self.console.print(&format!("  {line}")));
        let is_complete = (is_moved && uncopied.is_empty()) || self.options.accept.contains(&Step::Federation);
        if !is_complete {
            self.console.note("Not everything is back in the source. Resolve this, or add --accept federation.");
        } else {
            self.state.returned.clear();
        }
        Ok(is_complete && !has_losses)
    }
}
