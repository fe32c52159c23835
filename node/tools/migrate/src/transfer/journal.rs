//! Keeps a transfer's accounts where a repeated run finds them: in global parameters of the source, or in the state of
//! a cutover.

use sha2::{Digest, Sha256};

use super::account::{TargetAccount, check_all};
use super::limits::Unfit;
use super::snapshot::Queue;
use super::{Transfer, queue_marks};
use crate::amqp::Amqp;
use crate::api::{Name, path, text};
use crate::error::Result;

/// What the names of the parameters begin with.
pub const ACCOUNTS: &str = "warren-transfer-account.";

pub enum Journal<'a> {
    Source,
    /// The transfer is part of a cutover, and this callback saves all per-queue accounts in the cutover's state.
    Cutover(&'a mut dyn FnMut(Vec<TargetAccount>) -> Result<()>),
    /// The accounts are not stored, because the source refuses parameters, for example without a majority. The transfer
    /// continues anyway.
    Unavailable,
}

fn parameter_of((vhost, name): &Name) -> String {
    let digest = bytes::Bytes::from_owner(Sha256::digest(path(&[vhost, name])));
    path(&["global-parameters", &format!("{ACCOUNTS}{:x}", digest.slice(..16))])
}

impl Transfer<'_, '_> {
    /// Goes on with the accounts of earlier runs.
    pub fn resume(&mut self, accounts: Vec<TargetAccount>) {
        for mut account in accounts {
            account.resume();
            self.accounts.insert(account.target.clone(), account);
        }
    }

    /// The accounts of the selected queues that earlier runs have stored in the source.
    pub(super) fn stored_accounts(&self) -> Result<Vec<TargetAccount>> {
        let parameters = self.api.list("global-parameters")?;
        let ours = parameters.iter().filter(|parameter| text(parameter, "name").starts_with(ACCOUNTS));
        let accounts =
            ours.filter_map(|parameter| serde_json::from_str::<TargetAccount>(text(parameter, "value")).ok());
        Ok(accounts
            .filter(|TargetAccount { source, .. }| self.options.covers(&source.0) && self.options.matches(&source.1))
            .collect())
    }

    /// Prepares the account for a queue's turn. It must be saved before the turn begins.
    pub(super) fn open_account(&mut self, name: &Name, queue: &Queue, target: &mut Amqp) -> Result<(), Unfit> {
        let to = self.options.target_of(name);
        let account = self.accounts.entry(to.clone()).or_insert_with(|| TargetAccount::new(name, &to));
        if account.receipt.given() == 0 {
            let mut before = queue_marks::read(target, self.target_api.as_ref(), &to)?.ok_or(Unfit::Deleted)?;
            // Clear the length limits, so that any eviction counts as a loss. This target may drop an older message to
            // make room for a moved one, whereas a target with exact puts refuses the moved message.
            if self.has_exact_puts == Some(false) {
                before.max_length = None;
                before.max_length_bytes = None;
            }
            account.open(before, queue);
        }
        account.pending += queue.messages.unwrap_or(0);
        Ok(())
    }

    /// Stores the accounts of these target queues.
    pub(super) fn save_accounts(&mut self, changed: &[Name]) -> Result<()> {
        match &mut self.journal {
            Journal::Cutover(save) => save(self.accounts.values().cloned().collect())?,
            Journal::Source => {
                // Store each account as a string, because brokers differ in how they treat large numbers and nulls in
                // parameters.
                let saved = changed.iter().try_for_each(|name| match self.accounts.get(name) {
                    Some(account) if !account.is_blank() => {
                        self.api.set(&parameter_of(name), &serde_json::json!(account).to_string().into())
                    }
                    _ => self.api.delete(&parameter_of(name)),
                });
                if let Err(error) = saved {
                    self.console.note(&format!("Warning: a repeated run cannot check what this one moves: {error}"));
                    self.journal = Journal::Unavailable;
                }
            }
            Journal::Unavailable => {}
        }
        Ok(())
    }

    /// Checks all receipts, and warns of each queue that may have lost messages.
    pub(super) fn audit(&mut self, target: &mut Amqp) -> Result<()> {
        let names: Vec<Name> = self.accounts.keys().cloned().collect();
        if let Some((vhost, _)) = names.first() {
            // Find the target's HTTP API, which a run that has moved nothing has not done yet. Ignore an error, since
            // the check below reports it.
            let _ = self.is_exact(vhost, target);
        }
        for line in check_all(self.accounts.values_mut(), target, self.target_api.as_ref()) {
            self.console.note(&format!("Warning: the target's {line}; repeat the command"));
        }

        let mut changed = Vec::new();
        for account in self.accounts.values().filter(|account| account.unverified > account.reported) {
            let finding = account.finding();
            let count = account.unverified;
            self.console.note(&format!(
                "Warning: the target's {finding}, so it may have lost {count} messages that it confirmed: unless its \
                 consumers got them, they must be published again"
            ));
            changed.push(account.target.clone());
        }
        self.save_accounts(&changed)
    }

    /// Deletes from the source the accounts whose results have been printed.
    pub(super) fn close_accounts(&mut self) -> Result<()> {
        if matches!(self.journal, Journal::Cutover(_)) {
            return Ok(());
        }
        // Try the source even if it refused a write earlier, since it may still hold other accounts.
        self.journal = Journal::Source;
        let closed = self.accounts.extract_if(.., |_, account| !account.is_unchecked);
        let closed: Vec<Name> = closed.map(|(name, _)| name).collect();
        self.save_accounts(&closed)
    }

    pub(super) fn abandon_accounts(&self) -> Result<()> {
        if self.options.dry_run {
            return Ok(());
        }
        self.stored_accounts()?.iter().try_for_each(|account| self.api.delete(&parameter_of(&account.target)))
    }
}
