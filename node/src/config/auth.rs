//! The authentication backends. Their keys are read together, because `auth_backends` decides which of them count.

use warren_auth::{Chain, ChainSettings};
use warren_net::Applied;

use super::keys::Draft;
use super::syntax::Assignment;
use super::value::ValueError;
use super::{Origin, Problem, warn_ignored};

/// The default of `initial_frame_max` where passwords are tokens, which grow with their user's groups and scopes.
const TOKEN_FRAME_MAX: u32 = 64 << 10;

/// The frame size for logins, if OAuth 2.0 is a backend and `initial_frame_max` is not set.
pub(super) fn token_frame_max(assignments: &[Assignment]) -> Option<u32> {
    let names_backend = |line: &&Assignment| {
        ["auth_backends.", "auth_cache.cached_backend"].iter().any(|prefix| line.name().starts_with(prefix))
    };
    let takes_tokens = assignments.iter().filter(names_backend).any(|line| line.value.contains("oauth"));
    (takes_tokens && assignments.iter().all(|line| line.name() != "initial_frame_max")).then_some(TOKEN_FRAME_MAX)
}

/// Leaves a key to [`chains`].
pub(super) fn deferred(_: &mut Draft, _: &[&str], _: &str) -> Result<(), ValueError> {
    Ok(())
}

/// Builds the main chain and that of the HTTP ports. The result is meaningless if a problem was added.
pub(super) fn chains(
    assignments: &[Assignment],
    problems: &mut Vec<Problem>,
    warnings: &mut Vec<Problem>,
) -> (Chain, Option<Chain>) {
    let mut settings = ChainSettings::default();
    let earlier_problems = problems.len();
    let mut applied = Vec::new();
    for section in ChainSettings::SECTIONS {
        for line in assignments.iter().filter(|line| line.name().starts_with(&format!("{section}."))) {
            let key: Vec<&str> = line.key.iter().map(String::as_str).collect();
            match settings.set(&key, &line.value) {
                Ok(Applied::Yes) => applied.push((line, key)),
                Ok(Applied::NoEffect(reason)) => warn_ignored(warnings, line, &format!("has no effect: {reason}")),
                Err(error) => problems.push(Problem::new(line.origin.clone(), format!("{}: {error}", line.name()))),
            }
        }
    }
    for (line, key) in applied {
        if let Some(reason) = settings.ignores(&key) {
            warn_ignored(warnings, line, &format!("has no effect: {reason}"));
        }
    }
    let chains = settings.build().and_then(|main| settings.build_http_dispatch().map(|http| (main, http)));
    chains.unwrap_or_else(|error| {
        // Report this error only if all values were valid. A key with a bad value would otherwise be reported a second
        // time, as missing.
        if problems.len() == earlier_problems {
            problems.push(Problem::new(Origin::File("configuration".into()), format!("auth_backends: {error}")));
        }
        (Chain::default(), None)
    })
}
