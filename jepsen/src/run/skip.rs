//! Takes out of a run what its program cannot do, and names it.

use super::Failure;
use crate::analysis::Skipped;
use crate::cluster::Program;
use crate::options::Options;

const NEEDS_TEST_BUILD: &str = "needs a build of Warren with test features";
const WARREN_ONLY: &str = "works with Warren only";

/// Workloads that call the test service.
const TEST_SERVICE_WORKLOADS: [&str; 3] = ["register", "register-local", "meta-append"];
/// Workloads that use another protocol than AMQP 0-9-1, or Warren's own settings and commands.
const WARREN_WORKLOADS: [&str; 9] =
    ["amqp10", "atomic-commit", "flag-enable", "log", "members", "migrate", "mqtt", "mqtt-shared", "shovel"];
/// Nemeses that use Warren's own commands, or rely on a node rejoining without its data.
const WARREN_NEMESES: [&str; 6] = ["all", "leader-transfer", "member", "relocation", "rolling-upgrade", "wipe"];

/// Removes the workloads and nemeses that cannot run. Returns them with the checkers that cannot judge.
///
/// Fails if what remains would pass without testing what was asked for.
pub(super) fn restrict(options: &mut Options, program: Program) -> Result<Skipped, Failure> {
    let mut skipped = Skipped::new();
    if options.definitions.is_some() {
        skipped.insert("checker leaks".to_owned(), "its limits assume that nothing was imported".to_owned());
    }
    if program == Program::Tested {
        return Ok(skipped);
    }

    let is_rabbitmq = program == Program::RabbitMq;
    let reason = if is_rabbitmq { WARREN_ONLY } else { NEEDS_TEST_BUILD };
    let unusable = |what: &str| Failure::Lacking(format!("skipped the run: {what} {reason}"));
    if !options.failpoint.is_empty() {
        return Err(unusable("--failpoint"));
    }
    if let Some(option) = options.node_option.iter().find(|option| is_rabbitmq || option.starts_with("--unsafe-")) {
        return Err(unusable(option));
    }
    if is_rabbitmq && (options.peer_tls || options.old_bin.is_some()) {
        return Err(unusable("--peer-tls or --old-bin"));
    }

    let mut workloads = TEST_SERVICE_WORKLOADS.to_vec();
    let mut nemeses = Vec::new();
    let mut checkers = vec!["groups", "replica-digests"];
    if is_rabbitmq {
        workloads.extend(WARREN_WORKLOADS);
        nemeses.extend(WARREN_NEMESES);
        checkers.extend(["leaks", "logs"]);
    }
    if is_rabbitmq && options.definitions.is_some() {
        skipped.insert("load on the queues of --definitions".to_owned(), reason.to_owned());
    }
    skipped.extend(checkers.iter().map(|name| (format!("checker {name}"), reason.to_owned())));

    for (kind, asked, unsupported) in
        [("workload", &mut options.workload, workloads), ("nemesis", &mut options.nemesis, nemeses)]
    {
        let removed: Vec<String> = asked
            .extract_if(.., |name| unsupported.iter().any(|known| name.split(':').next() == Some(*known)))
            .collect();
        if asked.is_empty() {
            return Err(unusable(&format!("{kind} {}", removed.join(","))));
        }
        skipped.extend(removed.iter().map(|name| (format!("{kind} {name}"), reason.to_owned())));
    }
    Ok(skipped)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sets::parse;

    #[test]
    fn what_a_program_cannot_do_is_removed_and_named() {
        let mut options = parse("--workload queue,register,mqtt --nemesis kill,wipe:one");
        assert!(restrict(&mut options, Program::Tested).unwrap().is_empty());
        assert!(restrict(&mut options, Program::Release).unwrap().contains_key("workload register"));
        assert_eq!(options.workload, ["queue", "mqtt"]);
        assert!(restrict(&mut options, Program::RabbitMq).unwrap().contains_key("nemesis wipe:one"));
        assert_eq!([options.workload, options.nemesis], [["queue"], ["kill"]]);
    }

    #[test]
    fn a_run_that_would_lose_its_subject_is_skipped_whole() {
        for words in ["--workload register", "--failpoint 1:a=return", "--node-option=--unsafe-no-fsync"] {
            assert!(matches!(restrict(&mut parse(words), Program::Release), Err(Failure::Lacking(_))), "{words}");
        }
    }
}
