//! Lists the messages that may be lost, which hold up a cutover until the operator accepts them.

use super::plan::Loss;
use super::{Cutover, Step};
use crate::error::Result;
use crate::transfer::{TargetAccount, check_all};

impl Cutover<'_, '_> {
    pub(super) fn lose(&mut self, line: String) {
        self.state.losses.push(Loss { line, accepted: false });
    }

    /// Checks that the target has kept what the drain gave it. Returns a line for each queue that could not be asked.
    pub(super) fn audit(&mut self) -> Vec<String> {
        self.state.drained.iter_mut().for_each(TargetAccount::resume);
        let unchecked = check_all(self.state.drained.iter_mut(), &mut self.target.amqp, Some(&self.target.api));
        self.target.amqp.disconnect();
        self.note_unverified();
        unchecked
    }

    /// Lists what the transfers could not verify among the losses, once.
    pub(super) fn note_unverified(&mut self) {
        for (cluster, accounts) in [("target", &mut self.state.drained), ("source", &mut self.state.returned)] {
            for account in accounts.iter_mut().filter(|account| account.unverified > account.reported) {
                let count = account.unverified - account.reported;
                account.reported = account.unverified;
                let line =
                    format!("the {cluster} may have dropped {count} messages that it confirmed: {}", account.finding());
                self.state.losses.push(Loss { line, accepted: false });
            }
        }
    }

    /// Prints the losses that are not accepted yet, and returns whether there are any.
    pub(super) fn print_losses(&mut self) -> bool {
        let mut open = self.state.losses.iter().filter(|loss| !loss.accepted).peekable();
        let any = open.peek().is_some();
        open.for_each(|loss| self.console.print(&format!("  {}", loss.line)));
        any
    }

    /// Whether unaccepted losses block this step. Losses that are accepted here do not block later steps.
    pub(super) fn has_losses(&mut self, step: Step) -> Result<bool> {
        let is_held = self.print_losses() && !self.options.accept.contains(&step);
        if is_held {
            self.console.note(&format!(
                "These messages may be lost. Publish them again if they are, and continue with --accept {}.",
                step.name()
            ));
        } else {
            self.state.losses.iter_mut().for_each(|loss| loss.accepted = true);
        }
        self.save().map(|()| is_held)
    }
}
