//! The node's name, and the settings that environment variables give.

use std::path::Path;

use warren_broker::feature_flags::first_start::Forced;

use super::environment::Environment;
use super::problem::{Origin, Problem};
use super::settings::{LogFormat, LogLevel, NodeName, Settings};
use super::value::ValueError;
use super::{Overrides, keys, settings, value};

/// The name from the command line, the environment, or `rabbit`.
pub fn node_name(
    overrides: &Overrides,
    environment: &Environment<'_>,
    host: &str,
    long: bool,
    problems: &mut Vec<Problem>,
) -> Option<NodeName> {
    let (text, origin) = match &overrides.node {
        Some(name) => (name.clone(), Origin::File("--node".into())),
        None => environment
            .get("NODENAME")
            .unwrap_or_else(|| ("rabbit".to_owned(), Origin::Environment("WARREN_NODENAME".to_owned()))),
    };
    match NodeName::parse(&text, host) {
        Ok(name) if name.is_long() && !long => {
            let why = format!("node name `{name}` has a long host name: set WARREN_USE_LONGNAME=true to use it");
            problems.push(Problem::new(origin, why));
            None
        }
        Ok(name) => Some(name),
        Err(why) => {
            problems.push(Problem::new(origin, why));
            None
        }
    }
}

/// Applies the variables that stand for settings. Returns whether they gave the peer port.
pub fn apply_environment(
    settings: &mut Settings,
    ports_in_files: bool,
    environment: &Environment<'_>,
    problems: &mut Vec<Problem>,
    warnings: &mut Vec<Problem>,
) -> bool {
    let mut read = Reader { environment, problems };
    let ip = read.parsed("NODE_IP_ADDRESS", |text| if text == "auto" { Ok(None) } else { value::host(text).map(Some) });
    let ip = ip.flatten();
    if let Some((_, origin)) = environment.get("NODE_IP_ADDRESS").filter(|_| ports_in_files && ip.is_some()) {
        warnings.push(Problem::new(origin, "NODE_IP_ADDRESS has no effect, since listeners.tcp is set"));
    }
    let port = read.parsed("NODE_PORT", value::port);
    let mut peer_port_given = false;
    if !ports_in_files && (ip.is_some() || port.is_some()) {
        let port = port.unwrap_or(settings::AMQP_PORT);
        settings.listeners.tcp = Some(vec![value::Listen::Tcp { ip, port }]);
    }
    if let Some(port) = port.and_then(|port| port.checked_add(20_000)) {
        settings.peer.port = port;
        peer_port_given = true;
    }
    // `given` also returns an empty variable, which is a valid list of no flags.
    if let Some((list, origin)) = read.environment.given("FEATURE_FLAGS") {
        match Forced::parse(&list) {
            Ok(_) => settings.flags.forced = Some(list),
            Err(why) => read.problems.push(Problem::new(origin, why)),
        }
    }
    if let Some(port) = read.parsed("DIST_PORT", value::port) {
        settings.peer.port = port;
        peer_port_given = true;
    }
    let defaults = &mut settings.defaults;
    for (name, field) in [
        ("DEFAULT_USER", &mut defaults.user),
        ("DEFAULT_PASS", &mut defaults.pass),
        ("DEFAULT_VHOST", &mut defaults.vhost),
    ] {
        if let Some(text) = environment.value(name) {
            *field = text;
        }
    }
    log_variables(&mut settings.log, environment, warnings);
    peer_port_given
}

fn log_variables(log: &mut settings::Log, environment: &Environment<'_>, warnings: &mut Vec<Problem>) {
    if let Some(dir) = environment.value("LOG_BASE") {
        log.dir = Some(dir.into());
        log.file.enabled = true;
    }
    if let Some((target, origin)) = environment.get("LOGS") {
        let is_unsupported = target == "-stderr"
            || ["syslog:", "exchange:"].iter().any(|output| target.starts_with(output) && target != *output);
        if is_unsupported {
            warnings.push(Problem::new(origin, format!("`{target}` has no effect: the log goes to standard output")));
        }
        if is_unsupported || target == "-" {
            log.console.enabled = true;
            log.file.enabled = false;
        } else if target == "syslog:" {
            log.syslog.output.enabled = true;
        } else if target == "exchange:" {
            log.exchange.enabled = true;
        } else {
            let path = Path::new(&target);
            log.file.enabled = true;
            log.dir = path.parent().map(Path::to_owned).or(log.dir.take());
            log.file_name = path.file_name().map(|name| name.to_string_lossy().into_owned());
        }
    }
    let Some((items, origin)) = environment.get("LOG") else { return };
    for item in items.split(',').map(str::trim).filter(|item| !item.is_empty()) {
        if let Err(why) = log_item(log, item) {
            warnings.push(Problem::new(origin.clone(), format!("`{item}` has no effect: {why}")));
        }
    }
}

/// `debug`, `category=level` or `+json`.
fn log_item(log: &mut settings::Log, item: &str) -> Result<(), ValueError> {
    match (item, item.split_once('=')) {
        ("+json" | "-json", _) => {
            let format = if item == "+json" { LogFormat::Json } else { LogFormat::Plain };
            log.outputs().into_iter().for_each(|output| output.format = format);
        }
        ("+color" | "-color", _) => {
            return Err(ValueError::Unsupported { reason: "a terminal gets colours unless NO_COLOR is set" });
        }
        ("+single_line" | "-single_line", _) => {
            return Err(ValueError::Unsupported { reason: "set log.console.formatter.single_line instead" });
        }
        (_, None) => {
            let level = keys::log_level(item)?;
            log.outputs().into_iter().for_each(|output| output.level = level);
        }
        (_, Some((category, level))) => {
            let level = keys::log_level(level)?;
            log.categories.retain(|(name, _): &(String, LogLevel)| name != category);
            log.categories.push((category.to_owned(), level));
        }
    }
    Ok(())
}

struct Reader<'a, 'p> {
    environment: &'a Environment<'a>,
    problems: &'p mut Vec<Problem>,
}

impl Reader<'_, '_> {
    fn parsed<T>(&mut self, name: &str, parse: impl Fn(&str) -> Result<T, ValueError>) -> Option<T> {
        let (text, origin) = self.environment.get(name)?;
        match parse(&text) {
            Ok(value) => Some(value),
            Err(why) => {
                self.problems.push(Problem::new(origin, why));
                None
            }
        }
    }
}
