//! Applies Erlang settings on top of the `key = value` lines, and reports the settings that have no equivalent key.

use super::environment::Environment;
use super::erlang::{self, Ignored, Setting};
use super::files::Files;
use super::problem::{Findings, Origin, Problem};
use super::syntax::Assignment;
use super::variables::Arguments;
use super::{encrypted, keys, pattern, protective};

/// Erlang settings without a twin that restrict access or place data, with the values that ask for neither and the
/// cure.
pub type ProtectiveTerm = (&'static str, &'static [&'static str], &'static str);

const PROTECTIVE: &[ProtectiveTerm] = &[
    ("mnesia.dir", &[], "set WARREN_DATA_DIR"),
    ("rabbit.data_dir|mnesia_base_dir", &[], "set WARREN_DATA_DIR"),
    ("rabbit.enabled_plugins_file", &[], "set WARREN_ENABLED_PLUGINS_FILE"),
    ("rabbit.tcp_listen_options.ip|ifaddr", &[], "give each listener its address"),
    ("ssl.protocol_version", &["tlsv1.2"], "set the `versions` of each listener"),
];

/// Keys that an argument never sets, and whether a first boot stops for that. Arguments may have stood in the
/// environment of a version that ignored them: its node must stay with its data, and where its peers look for it.
const NOT_FROM_ARGUMENTS: [(&str, bool); 2] =
    [("raft|stream.data_dir", true), ("distribution.listener.port_range.min|max", false)];

/// Turns the Erlang terms of the files, and then of the runtime's arguments, into assignments. Returns those, and the
/// arguments. `takes_over` is whether the node reads RabbitMQ's directory.
pub fn translate(
    files: &mut Files,
    environment: &Environment<'_>,
    takes_over: bool,
    findings: &mut Findings,
) -> (Vec<Assignment>, Arguments) {
    let mut arguments = Arguments::read(environment, takes_over, &mut findings.problems);
    files.terms.append(&mut arguments.settings);
    (apply(&mut files.assignments, &files.terms, findings), arguments)
}

/// Appends the twins of `settings` to `lines`, drops the lines that they replace, and returns the twins that remain.
pub fn apply(lines: &mut Vec<Assignment>, settings: &[Setting], findings: &mut Findings) -> Vec<Assignment> {
    let keys: Vec<&str> = keys::patterns().chain([encrypted::KEYS]).collect();
    let mut twins: Vec<Assignment> = Vec::new();
    let uses_ldap = lines.iter().any(may_name_ldap)
        || settings.iter().any(|setting| erlang::translate(setting, &keys).lines.iter().any(may_name_ldap));
    for setting in settings {
        // Only warn of LDAP settings while that backend is unused, so that an untranslatable one cannot stop the boot.
        if !uses_ldap && setting.name().starts_with("rabbitmq_auth_backend_ldap.") {
            let text = format!("{} has no effect: auth_backends does not name this backend", setting.name());
            findings.warnings.push(Problem::new(setting.origin(), text));
            continue;
        }
        let mut translation = erlang::translate(setting, &keys);
        findings.problems.append(&mut translation.problems);
        translation.ignored.iter().for_each(|ignored| report_ignored(ignored, findings));
        if translation.lines.iter().any(|line| is_withheld(setting, line, findings)) {
            continue;
        }
        for earlier in [&mut *lines, &mut twins] {
            for line in earlier.extract_if(.., |line| translation.replaces(line)) {
                if translation.lines.iter().all(|new| new.key != line.key) {
                    let name = setting.name();
                    let origin = setting.origin();
                    let text = format!("{} has no effect: {name} in {origin} replaces it", line.name());
                    findings.warnings.push(Problem::new(line.origin, text));
                }
            }
        }
        twins.append(&mut translation.lines);
    }
    lines.extend(twins.iter().cloned());
    twins
}

/// Values are not decrypted yet, so an encrypted one may name any backend.
fn may_name_ldap(line: &Assignment) -> bool {
    line.key.iter().any(|part| part == "auth_backends" || part == "cached_backend")
        && (line.value.ends_with("ldap") || line.value.starts_with(encrypted::PREFIX))
}

fn is_withheld(setting: &Setting, line: &Assignment, findings: &mut Findings) -> bool {
    let row = NOT_FROM_ARGUMENTS.iter().find(|(key, _)| pattern::matches(key, &line.key).is_some());
    let (Some((_, stops)), Origin::Environment(_)) = (row, &line.origin) else { return false };
    let text = format!("{} has no effect as an argument: set {} in a file", setting.name(), line.name());
    let list = if *stops { &mut findings.first_boot } else { &mut findings.warnings };
    list.push(Problem::new(line.origin.clone(), text));
    true
}

fn report_ignored(Ignored { path, twin, subkeys }: &Ignored, findings: &mut Findings) {
    let name = path.join(".");
    let mut paths = subkeys.iter().map(|key| [&path[..], std::slice::from_ref(key)].concat()).chain([path.clone()]);
    let protective = || PROTECTIVE.iter().chain(crate::frontends::rows(|frontend| frontend.protective_terms));
    let row = paths.find_map(|path| protective().find(|(known, ..)| pattern::matches(known, &path).is_some()));
    let checked = match row {
        Some((_, open, _)) if twin.value.split(',').any(|value| open.contains(&value)) => protective::Ignored::Harmless,
        Some((.., cure)) => protective::Ignored::Refused(format!("Warren cannot apply it; {cure} instead")),
        None => protective::classify(twin),
    };
    let (list, text) = match (checked, &twin.origin) {
        (protective::Ignored::Harmless, _) => (&mut findings.warnings, format!("{name} has no effect in Warren")),
        (protective::Ignored::Misspelt(why), _) => (&mut findings.warnings, format!("{name} has no effect: {why}")),
        (protective::Ignored::Refused(why), Origin::Environment(_)) => {
            (&mut findings.first_boot, format!("{name}: {why}"))
        }
        (protective::Ignored::Refused(why), _) => (&mut findings.problems, format!("{name}: {why}")),
    };
    list.push(Problem::new(twin.origin.clone(), text));
}
