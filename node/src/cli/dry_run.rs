//! `--dry-run` and `--validate`, and the previews that some commands print before they act.

use std::time::Duration;

use serde_json::Value;
use warren_management::wire::{DOCUMENT, PLAN_CONVERSION, PLAN_FEATURE_FLAG, PLAN_FORGET, PLAN_JOIN, REHEARSE};

use super::commands::DryRun;
use super::format::{self, Formatter};
use super::target::NodeReply;
use super::{Call, block_on, definitions, usage};
use crate::process::exit::Exit;
use crate::process::output::print;

/// Time to find out what a command would do.
const DRY_RUN_TIMEOUT: Duration = Duration::from_secs(60);

impl Call {
    /// Checks the values of the command line, as far as that needs no node.
    pub(super) fn validate(&self) -> Exit {
        if matches!(self.command.dry_run, DryRun::ImportPlan) {
            return block_on(definitions::validate(self));
        }
        let request = self.request(self.args.clone(), &self.globals.vhost, &[], self.timeout);
        let checked = self.command.validate.map_or(Ok(()), |validate| validate(&request));
        checked.map_or_else(|error| self.refused(&error), |()| Exit::Ok)
    }

    /// Asks the cluster for the command's plan, prints it, and exits as the command would.
    pub(super) fn rehearse(mut self) -> Exit {
        let plan = match self.command.dry_run {
            DryRun::FlagPlan => PLAN_FEATURE_FLAG,
            DryRun::ConversionPlan => PLAN_CONVERSION,
            DryRun::RemovalPlan => PLAN_FORGET,
            DryRun::JoinPlan => PLAN_JOIN,
            DryRun::Rehearsal => REHEARSE,
            DryRun::ImportPlan => return block_on(definitions::rehearse(&self)),
            DryRun::Own => return self.run(),
            DryRun::Unsupported if self.command.only_reads() => return self.run(),
            // A query has replaced its command before this point.
            DryRun::Unsupported | DryRun::Query(_) => {
                let why = format!("{} has no dry run; --validate checks its command line", self.command.name);
                return usage::wrong(self.tool, Some(self.command), &why);
            }
        };
        if let Err(exit) = self.read_password() {
            return exit;
        }

        let command = [("command", Value::from(self.command.remote_name))];
        block_on(async {
            match self.call_with(plan, self.timeout.min(DRY_RUN_TIMEOUT), command).await {
                Ok(reply) => self.show_plan(&reply),
                Err(failure) => self.failed(&failure),
            }
        })
    }

    fn show_plan(&self, reply: &NodeReply) -> Exit {
        self.warn(reply);
        if let Some(refusal) = &reply.refusal {
            return self.refused_with(refusal, &reply.value);
        }

        if matches!(self.command.dry_run, DryRun::FlagPlan) {
            let formatter = self.globals.formatter.unwrap_or(Formatter::Table);
            let columns = ["name", "node", "callbacks"].map(str::to_owned);
            print(&format::rows(formatter, &columns, &reply.rows, self.headers()));
        } else {
            self.say_would_succeed(&reply.value);
        }
        Exit::Ok
    }

    /// Ends a dry run that is not refused. Programs get the whole `plan`.
    pub(super) fn say_would_succeed(&self, plan: &Value) {
        if self.formatter().is_json() {
            let mut told = serde_json::json!({"result": "ok", "node": self.target.node.as_str(), "dry_run": true});
            for (key, value) in plan.as_object().into_iter().flatten() {
                told[key] = value.clone();
            }
            say!("{told}");
        } else if !self.globals.quiet && !self.globals.silent {
            say!("The command would succeed. Nothing was changed.");
        }
    }

    /// Warns of what will change, and converts. A refusal is left to the conversion.
    pub(super) async fn convert(&self) -> Exit {
        match self.call(PLAN_CONVERSION, self.timeout.min(DRY_RUN_TIMEOUT)).await {
            Ok(plan) => self.warn(&plan),
            Err(failure) => return self.failed(&failure),
        }
        self.ask().await
    }

    /// Names the links that a standby is about to start, and promotes it. A refusal is left to the promotion.
    pub(super) async fn promote(&self) -> Exit {
        if self.args.get("drill") != Some(&Value::Bool(true)) {
            let status = match self.call("standby_status", self.timeout).await {
                Ok(status) => status.value,
                Err(failure) => return self.failed(&failure),
            };
            for link in status[DOCUMENT]["remote_links"].as_array().into_iter().flatten().filter_map(Value::as_str) {
                complain!("The {link} would start, and can move another broker's live messages; --drill keeps it off.");
            }
        }
        self.ask().await
    }
}
