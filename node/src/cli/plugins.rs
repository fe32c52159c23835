//! `warren plugins`, with the output of rabbitmq-plugins.

use std::collections::BTreeSet;
use std::path::Path;

use serde_json::{Value, json};
use warren_broker::identity::CLIENT_VERSION;
use warren_broker::plugins::Plugins;
use warren_management::{Code, Error};
use warren_metastore::projections::ResourcePattern;

use super::target::{Failure, NodeReply};
use super::{Call, usage};
use crate::config::environment::{self, Environment};
use crate::config::plugins::{PluginSource, PluginStatus, absence_note};
use crate::process::exit::Exit;

/// A failure has been reported already.
type CliResult<T = ()> = Result<T, Exit>;

/// The commands of the tool.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    List,
    Enable,
    Disable,
    Set,
    IsEnabled,
    Directories,
}

/// Runs any of the commands.
pub async fn run(call: &Call, action: Action) -> Exit {
    dispatch(call, action).await.err().unwrap_or(Exit::Ok)
}

async fn dispatch(call: &Call, action: Action) -> CliResult {
    if call.flag("online") && call.flag("offline") {
        return Err(usage::wrong(call.tool, Some(call.command), "Cannot set both online and offline"));
    }
    let status = status(call, action).await?;
    match action {
        Action::List => list(call, &status),
        Action::IsEnabled => is_enabled(call, &status),
        Action::Directories => {
            let file = status.file.display().to_string();
            show(call, json!({"enabled_plugins_file": file}), &format!("Enabled plugins file: {file}\n"));
            Ok(())
        }
        Action::Enable | Action::Disable | Action::Set => change(call, action, &status).await,
    }
}

/// Asks the node. If it is down, reads the files that it would read.
async fn status(call: &Call, action: Action) -> CliResult<PluginStatus> {
    let offline = || PluginSource::offline(&Environment::new(&environment::process)).status(None);
    if call.flag("offline") {
        return Ok(offline());
    }
    let needs_node = call.flag("online") || action == Action::IsEnabled || !is_local(call);
    let reply = match call.call("plugin_status", call.timeout).await {
        Err(Failure::Unreachable(_)) if !needs_node => return Ok(offline()),
        reply => accepted(call, reply)?,
    };
    let status: PluginStatus = serde_json::from_value(reply).map_err(|error| fail(call, Code::Internal, error))?;
    if needs_node && status.running.is_none() {
        return Err(fail(call, Code::Unavailable, format!("node {} is not running", call.target.node)));
    }
    Ok(status)
}

fn is_local(call: &Call) -> bool {
    call.target.is_local() || call.target.node.host().split('.').next() == Some(&environment::host_name(false))
}

fn list(call: &Call, status: &PluginStatus) -> CliResult {
    let pattern = Some(call.text("pattern")).filter(|pattern| !pattern.is_empty()).unwrap_or(".*");
    if let Some(why) = ResourcePattern::fault(pattern) {
        return Err(fail(call, Code::Invalid, format!("invalid pattern: {why}")));
    }
    let explicit = explicit(call, status)?;
    let enabled = Plugins::resolve(&explicit);
    let matcher = ResourcePattern::new(pattern);
    let mut names =
        if call.flag("enabled") || call.flag("implicitly-enabled") { enabled } else { Plugins::ALL }.names();
    names.retain(|name| matcher.matches(name) && (!call.flag("enabled") || explicit.contains(*name)));
    let width = names.iter().map(|name| name.len()).max().unwrap_or_default();
    let mut text = list_header(call, status, pattern);
    let mut rows = Vec::new();
    for name in names {
        let (mark, state) = match (explicit.contains(name), enabled.contains(name)) {
            (true, _) => ('E', "enabled"),
            (false, true) => ('e', "implicit"),
            (false, false) => (' ', "not_enabled"),
        };
        let running = status.running.as_ref().is_some_and(|running| running.contains(name));
        let (star, running_version) = if running { ('*', CLIENT_VERSION) } else { (' ', "") };
        text += &if call.flag("minimal") {
            format!("{name}\n")
        } else {
            format!("[{mark}{star}] {name:width$} {CLIENT_VERSION}\n")
        };
        if call.flag("verbose") {
            text += &format!(
                "     Dependencies:\t[{}]\n",
                without(Plugins::resolve([name]), |other| other == name).join(",")
            );
        }
        rows.push(json!({
            "name": name, "enabled": state, "running": running,
            "version": CLIENT_VERSION, "running_version": running_version,
        }));
    }
    let node = if status.running.is_some() { "running" } else { "node_down" };
    show(call, json!({"status": node, "format": "normal", "plugins": rows}), &text);
    Ok(())
}

fn list_header(call: &Call, status: &PluginStatus, pattern: &str) -> String {
    if call.globals.quiet || call.globals.silent {
        return String::new();
    }
    let banner = format!("Listing plugins with pattern \"{pattern}\" ...\n");
    let node = &call.target.node;
    let legend = match status.running {
        _ if call.flag("minimal") => return banner,
        Some(_) => format!("* = running on {node}"),
        None => format!("[failed to contact {node} - status not shown]"),
    };
    format!("{banner} Configured: E = explicitly enabled; e = implicitly enabled\n | Status: {legend}\n |/\n")
}

fn is_enabled(call: &Call, status: &PluginStatus) -> CliResult {
    let enabled = Plugins::resolve(status.running.clone().map_or_else(|| explicit(call, status), Ok)?);
    let names = arguments(call, Action::IsEnabled)?;
    let node = &call.target.node;
    if let Some(name) = names.iter().find(|name| !enabled.contains(name)) {
        return Err(fail(call, Code::Unavailable, format!("Plugin {name} is not enabled on node {node}")));
    }
    let lines: Vec<String> = names.iter().map(|name| format!("Plugin {name} is enabled on node {node}\n")).collect();
    show(call, json!({"result": "ok"}), &lines.concat());
    Ok(())
}

/// `enable`, `disable` and `set`. The file is restored if the node refuses the change.
async fn change(call: &Call, action: Action, status: &PluginStatus) -> CliResult {
    let names = new_list(call, action, status)?;
    if let Some(variable) = &status.overridden_by {
        return Err(fail(call, Code::Unavailable, format!("the plugins are set by {variable}: change or unset it")));
    }
    if !call.flag("offline") && !is_local(call) {
        return Err(fail(call, Code::Unavailable, "plugins can only be changed on the node's own machine"));
    }
    let file = &status.file;
    let unwritable = |error| fail(call, Code::Invalid, format!("cannot write `{}`: {error}", file.display()));
    let previous = std::fs::read(file);
    write(file, &names).map_err(unwritable)?;
    if status.running.is_some() {
        let reply = call.call_with("reload_plugins", call.timeout, [("action", json!(call.command.name))]).await;
        if reply.as_ref().is_ok_and(|reply| reply.refusal.is_some()) {
            previous
                .map_or_else(|_| std::fs::remove_file(file), |bytes| std::fs::write(file, bytes))
                .map_err(unwritable)?;
        }
        accepted(call, reply)?;
    }
    show_change(call, status, Plugins::resolve(names));
    Ok(())
}

fn new_list(call: &Call, action: Action, status: &PluginStatus) -> CliResult<BTreeSet<String>> {
    let named = arguments(call, action)?;
    let disables = action == Action::Disable;
    let mut list = if action == Action::Set { BTreeSet::new() } else { explicit(call, status)? };
    let is_known =
        |name: &str| Plugins::ALL.contains(name) || absence_note(name).is_some() || disables && list.contains(name);
    if let Some(name) = named.iter().find(|name| !is_known(name)) {
        let hint = "Erlang plugins (.ez files) cannot be loaded; `rabbitmq-plugins list` shows the built-in ones.";
        // Exit status 70, as from rabbitmq-plugins.
        return Err(fail(call, Code::Internal, format!("plugins_not_found: Warren has no plugin {name}\n{hint}")));
    }
    if disables {
        list.retain(|kept| !named.iter().any(|name| name == kept || Plugins::resolve([kept]).contains(name)));
    } else {
        named.iter().copied().filter_map(absence_note).for_each(|note| complain!("Note: {note}"));
        list.extend(named.into_iter().map(str::to_owned));
    }
    Ok(list)
}

/// Writes in place, because the file is often a mount point or a link.
fn write(file: &Path, names: &BTreeSet<String>) -> std::io::Result<()> {
    file.parent().map_or(Ok(()), std::fs::create_dir_all)?;
    std::fs::write(file, format!("[{}].\n", names.iter().map(String::as_str).collect::<Vec<_>>().join(",")))?;
    std::fs::File::open(file)?.sync_all()
}

fn show_change(call: &Call, status: &PluginStatus, after: Plugins) {
    let before = Plugins::resolve(status.running.as_ref().or(status.explicit.as_ref().ok()).into_iter().flatten());
    let enabled = without(after, |name| before.contains(name));
    let disabled = without(before, |name| after.contains(name));
    let mut text = String::new();
    for (verb, names) in [("configured", &after.names()), ("enabled", &enabled), ("disabled", &disabled)] {
        if !names.is_empty() {
            text += &format!("The following plugins have been {verb}:\n  {}\n", names.join("\n  "));
        }
    }
    if before == after {
        text += "Plugin configuration unchanged.\n";
    } else if status.running.is_none() {
        text +=
            &format!("Offline change; changes will take effect at broker restart.\nWrote {}\n", status.file.display());
    }
    let mode = if status.running.is_some() { "online" } else { "offline" };
    show(call, json!({"mode": mode, "set": after.names(), "enabled": enabled, "disabled": disabled}), &text);
}

fn without(plugins: Plugins, excluded: impl Fn(&str) -> bool) -> Vec<&'static str> {
    plugins.names().into_iter().filter(|name| !excluded(name)).collect()
}

fn arguments(call: &Call, action: Action) -> CliResult<Vec<&str>> {
    let names: Vec<&str> = call.args["plugin"].as_array().into_iter().flatten().filter_map(Value::as_str).collect();
    match (call.flag("all"), names.is_empty()) {
        (true, true) => Ok(Plugins::ALL.names()),
        (true, false) => {
            Err(usage::wrong(call.tool, Some(call.command), "Cannot set both --all and a list of plugins"))
        }
        (false, true) if action != Action::Set => {
            Err(usage::wrong(call.tool, Some(call.command), "not enough arguments"))
        }
        (false, _) => Ok(names),
    }
}

fn explicit(call: &Call, status: &PluginStatus) -> CliResult<BTreeSet<String>> {
    status.explicit.clone().map_err(|why| fail(call, Code::Invalid, why))
}

fn accepted(call: &Call, reply: Result<NodeReply, Failure>) -> CliResult<Value> {
    let reply = reply.map_err(|failure| call.failed(&failure))?;
    reply.refusal.map_or(Ok(reply.value), |refusal| Err(call.refused(&refusal)))
}

fn show(call: &Call, document: Value, text: &str) {
    if call.formatter().is_json() { say!("{document}") } else { super::print(text) }
}

fn fail(call: &Call, code: Code, why: impl ToString) -> Exit {
    call.refused(&Error::new(code, why.to_string()))
}
