//! Prints a command's banner and the node's reply.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use warren_management::wire::{DOCUMENT, LINE};

use super::commands::{BannerStyle, Kind};
use super::format::{self, Formatter};
use super::target::NodeReply;
use super::{Call, document};
use crate::admin::ZONE_COLUMN;
use crate::process::exit::Exit;
use crate::process::output::print;

impl Call {
    /// Prints a reply.
    pub(super) fn show(&self, reply: NodeReply) -> Exit {
        // A dry run prints its plan before its refusal. JSON has both in one document.
        let has_plan = self.globals.dry_run && !reply.value.is_null() && !self.formatter().is_json();
        if let Some(refusal) = &reply.refusal
            && reply.rows.is_empty()
            && !has_plan
        {
            return self.refused_with(refusal, &reply.value);
        }
        let formatter = self.formatter();
        let text = match self.command.kind {
            Kind::Listing { .. }
                if reply.rows.is_empty() && formatter == Formatter::Table && self.command.blank_if_empty =>
            {
                "\n".to_owned()
            }
            Kind::Listing { .. } => format::rows(formatter, &self.columns, &reply.rows, self.headers()),
            Kind::Grid(_) | Kind::Result(_) if formatter.is_json() && reply.value.get(DOCUMENT).is_some() => {
                format::document(formatter, &reply.value[DOCUMENT])
            }
            Kind::Grid(columns) => {
                let mut columns: Vec<String> = columns.iter().map(|column| (*column).to_owned()).collect();
                if reply.rows.iter().any(|row| row.contains_key(ZONE_COLUMN)) {
                    columns.insert(columns.len().min(1), ZONE_COLUMN.to_owned());
                }
                if formatter.is_for_programs() {
                    // Machine formats also get the fields that the grid has no room for.
                    let more = reply.rows.iter().flat_map(|row| row.keys()).filter(|key| !key.contains(' '));
                    let more: BTreeSet<&String> = more.filter(|key| !columns.contains(key)).collect();
                    columns.extend(more.into_iter().cloned().collect::<Vec<_>>());
                }
                format::rows(formatter, &columns, &reply.rows, self.headers())
            }
            Kind::Lines => {
                let lines = reply.rows.iter().filter_map(|row| row.get(LINE).and_then(Value::as_str));
                lines.flat_map(|line| [line, "\n"]).collect()
            }
            Kind::Document if formatter == Formatter::Erlang => {
                self.command.erlang.map(|write| write(&reply.value)).unwrap_or_default()
            }
            Kind::Document if formatter.is_for_programs() => format::document(formatter, &reply.value),
            Kind::Document => {
                let unit = document::unit(self.text("unit")).unwrap_or(("bytes", 1.0));
                (self.command.sections)(&reply.value, &unit)
            }
            Kind::Result(text) => format::text(formatter, &self.fill(text, &reply.value)),
            Kind::Done(_) if formatter.is_json() => {
                format!("{}\n", json!({"result": "ok", "node": self.target.node.as_str()}))
            }
            Kind::Done(text) if !text.is_empty() && !self.globals.quiet && !self.globals.silent => {
                format::text(formatter, &self.fill(text, &reply.value))
            }
            _ => String::new(),
        };
        print(&text);
        self.warn(&reply);
        match &reply.refusal {
            // The listing is partial. Report the error on standard error only, so that the output stays parsable.
            Some(refusal) => self.complain_of(refusal),
            None => Exit::Ok,
        }
    }

    /// Prints what a command that succeeded has left undone, even with `--silent`.
    pub(super) fn warn(&self, reply: &NodeReply) {
        if let (Kind::Done(_) | Kind::Listing { .. } | Kind::Grid(_) | Kind::Result(_) | Kind::Own(_), Some(warnings)) =
            (&self.command.kind, reply.value["warnings"].as_array())
        {
            for warning in warnings.iter().filter_map(Value::as_str) {
                complain!("Warning: {warning}");
            }
        }
    }

    pub(super) fn formatter(&self) -> Formatter {
        self.globals.formatter.unwrap_or(match self.command.kind {
            Kind::Grid(_) => Formatter::PrettyTable,
            Kind::Listing { .. } => Formatter::Table,
            _ => Formatter::Text,
        })
    }

    pub(super) fn headers(&self) -> bool {
        self.globals.headers && !self.globals.silent
    }

    /// Prints the line that announces the command.
    pub(super) fn banner(&self) {
        if self.globals.quiet
            || self.globals.silent
            || self.formatter().is_for_programs()
            || self.command.banner.is_empty()
        {
            return;
        }
        let text = self.fill(self.command.banner, &Value::Null);
        match (self.command.banner_style, self.text("file")) {
            (BannerStyle::WritesFile, "-") => {}
            (BannerStyle::ReadsFile(from_stdin), "" | "-") => say!("{from_stdin}"),
            _ => say!("{}", warren_client::redact(&text)),
        }
    }

    /// Fills in `{name}` from the arguments, the reply, and what all commands have.
    pub(super) fn fill(&self, template: &str, reply: &Value) -> String {
        let mut out = String::with_capacity(template.len() + 32);
        let mut rest = template;
        while let Some((before, after)) = rest.split_once('{') {
            out.push_str(before);
            let Some((name, after)) = after.split_once('}') else { break };
            rest = after;
            match name {
                "node" => out.push_str(self.target.node.as_str()),
                "vhost" => out.push_str(&self.globals.vhost),
                "vhost_scope" if self.flag("across-all-vhosts") => out.push_str("all vhosts"),
                "vhost_scope" => out.extend(["vhost ", self.globals.vhost.as_str()]),
                "timeout" => out.push_str(&self.timeout.as_secs().to_string()),
                "timeout_ms" => out.push_str(&self.timeout.as_millis().to_string()),
                _ => match (self.args.get(name), reply.get(name)) {
                    (Some(argument), _) => out.push_str(&format::cell("", argument)),
                    (None, Some(Value::String(text))) => out.push_str(text),
                    (None, Some(value)) => out.push_str(&format::cell("", value)),
                    (None, None) => {}
                },
            }
        }
        out.push_str(rest);
        out
    }
}
