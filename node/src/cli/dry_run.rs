//! `--dry-run`, and the previews that some commands print before they act.

use std::time::Duration;

use serde_json::Value;
use warren_management::wire::{DOCUMENT, PLAN_CONVERSION, PLAN_FEATURE_FLAG, PLAN_FORGET};

use super::commands::DryRun;
use super::format::{self, Formatter};
use super::target::NodeReply;
use super::{Call, block_on, definitions};
use crate::process::exit::Exit;
use crate::process::output::print;

/// Time to find out what a command would do.
const DRY_RUN_TIMEOUT: Duration = Duration::from_secs(60);

impl Call {
    /// Does what the command's row says for `--dry-run`. A plan that the node refuses is printed, and is no failure.
    pub(super) fn rehearse(&self) -> Exit {
        let plan = match self.command.dry_run {
            DryRun::FlagPlan => PLAN_FEATURE_FLAG,
            DryRun::ConversionPlan => PLAN_CONVERSION,
            DryRun::RemovalPlan => PLAN_FORGET,
            DryRun::Validate(validate) => {
                let request = self.request(self.args.clone(), &self.globals.vhost, &[], self.timeout);
                return validate(&request).map_or_else(|error| self.refused(&error), |()| Exit::Ok);
            }
            DryRun::Definitions => return block_on(definitions::rehearse(self)),
            DryRun::Arguments | DryRun::Own => return Exit::Ok,
        };
        block_on(async {
            match self.call(plan, self.timeout.min(DRY_RUN_TIMEOUT)).await {
                Ok(NodeReply { refusal: Some(refusal), .. }) => complain!("It would be refused:\n{}", refusal.message),
                Ok(reply) if plan != PLAN_FEATURE_FLAG => self.warn(&reply),
                Ok(reply) => {
                    let formatter = self.globals.formatter.unwrap_or(Formatter::Table);
                    let columns = ["name", "node", "callbacks"].map(str::to_owned);
                    print(&format::rows(formatter, &columns, &reply.rows, self.headers()));
                    self.warn(&reply);
                }
                Err(failure) => {
                    self.failed(&failure);
                }
            }
            Exit::Ok
        })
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
