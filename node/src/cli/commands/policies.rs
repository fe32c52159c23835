//! Policies and parameters.

use warren_broker::policy;
use warren_management::{self as management, Code};

use super::{Command, DIAGNOSTICS, DryRun, Kind, command, query};
use crate::admin::response::{reply, rows_with_json_text};
use crate::admin::{OPERATOR, policies};
use crate::process::exit::Exit;

/// What a policy is where its command does not say.
const POLICY_DEFAULTS: &[(&str, &str)] = &[("priority", "0"), ("apply-to", "all")];

const FORCE: &[(&str, &str)] = &[("force", "Allows a change that drops waiting messages or ends a federation link")];
const FORCE_PARAMETER: &[(&str, &str)] = &[("force", "Lets a change of an `operator_policy` drop waiting messages")];

/// The columns of policies.
const POLICIES: &[&str] = &["vhost", "name", "pattern", "apply-to", "definition", "priority"];

/// The columns of `--dry-run`.
const CHANGES: &[&str] = &["name", "type", "loses_policy", "dropped", "changes", "warning"];

const fn preview(name: &'static str) -> Command {
    query(
        name,
        &["name", "pattern", "definition"],
        "Listing the queues that policy \"{name}\" would change in vhost \"{vhost}\", without setting it ...",
        Kind::Listing { columns: CHANGES, default: &[] },
    )
    .exits(&[(Code::Invalid, Exit::Unavailable)])
}

pub const PREVIEW_POLICY: Command = preview("preview_policy")
    .runs(&async |c| policies::plan(c, policy::Kind::Policy, policies::setting(c.request)?).await);

pub const PREVIEW_OPERATOR_POLICY: Command = preview("preview_operator_policy")
    .runs(&async |c| policies::plan(c, policy::Kind::Operator, policies::setting(c.request)?).await);

const fn preview_clearing(name: &'static str) -> Command {
    query(
        name,
        &["name"],
        "Listing the queues that clearing policy \"{name}\" would change in vhost \"{vhost}\", without clearing it ...",
        Kind::Listing { columns: CHANGES, default: &[] },
    )
}

pub const PREVIEW_CLEAR_POLICY: Command = preview_clearing("preview_clear_policy")
    .runs(&async |c| policies::plan(c, policy::Kind::Policy, policies::clearing(c.request)?).await);

pub const PREVIEW_CLEAR_OPERATOR_POLICY: Command = preview_clearing("preview_clear_operator_policy")
    .runs(&async |c| policies::plan(c, policy::Kind::Operator, policies::clearing(c.request)?).await);

pub const COMMANDS: &[Command] = &[
    command(
        "set_policy",
        &["name", "pattern", "definition"],
        "Setting policy \"{name}\" for pattern \"{pattern}\" to \"{definition}\" with priority \"{priority}\" \
         for vhost \"{vhost}\" ...",
        Kind::Done(""),
    )
    .validate(|request| policies::validate(request, policy::Kind::Policy))
    .exits(&[(Code::Invalid, Exit::Unavailable)])
    .options(&["priority", "apply-to", "force"])
    .dry_run(DryRun::Query(&PREVIEW_POLICY))
    .meanings(FORCE)
    .defaults(POLICY_DEFAULTS)
    .own_entries()
    .about("Creates or replaces a policy")
    .example(r#"backlog '^orders' '{"max-length": 100000}' --apply-to queues"#)
    .runs(&async |c| policies::change(c, policy::Kind::Policy, policies::setting(c.request)?).await),
    command("clear_policy", &["name"], "Clearing policy \"{name}\" on vhost \"{vhost}\" ...", Kind::Done(""))
        .options(&["force"])
        .dry_run(DryRun::Query(&PREVIEW_CLEAR_POLICY))
        .meanings(FORCE)
        .own_entries()
        .about("Removes a policy")
        .example("backlog")
        .runs(&async |c| policies::change(c, policy::Kind::Policy, policies::clearing(c.request)?).await),
    query(
        "list_policies",
        &[],
        "Listing policies for vhost \"{vhost}\" ...",
        Kind::Listing { columns: POLICIES, default: &[] },
    )
    .blank_if_empty()
    .of(DIAGNOSTICS)
    .about("Lists policies")
    .lists_metadata()
    .runs(&async |c| {
        rows_with_json_text(management::policies::list(c.broker()?, c.vhost(), policy::Kind::Policy)?, "definition")
    }),
    query(
        "list_policies_that_match",
        &["object"],
        "Listing policies that match {object-type} '{object}' in vhost '{vhost}' ...",
        Kind::Grid(POLICIES),
    )
    .of(DIAGNOSTICS)
    .options(&["object-type"])
    .defaults(&[("object-type", "queue")])
    .about("Lists the policies that match a `queue` or an `exchange`; the first one applies")
    .example("orders")
    .runs(&async |c| policies::matching(c.broker()?, c.request)),
    command(
        "set_operator_policy",
        &["name", "pattern", "definition"],
        "Setting operator policy override \"{name}\" for pattern \"{pattern}\" to \"{definition}\" with priority \
         \"{priority}\" for vhost \"{vhost}\" ...",
        Kind::Done(""),
    )
    .validate(|request| policies::validate(request, policy::Kind::Operator))
    .exits(&[(Code::Invalid, Exit::Unavailable)])
    .options(&["priority", "apply-to", "force"])
    .dry_run(DryRun::Query(&PREVIEW_OPERATOR_POLICY))
    .meanings(FORCE)
    .defaults(POLICY_DEFAULTS)
    .own_entries()
    .about("Creates or replaces an operator policy")
    .example(r#"cap '.*' '{"max-length": 50000}' --apply-to queues"#)
    .runs(&async |c| policies::change(c, policy::Kind::Operator, policies::setting(c.request)?).await),
    command(
        "clear_operator_policy",
        &["name"],
        "Clearing operator policy \"{name}\" on vhost \"{vhost}\" ...",
        Kind::Done(""),
    )
    .options(&["force"])
    .dry_run(DryRun::Query(&PREVIEW_CLEAR_OPERATOR_POLICY))
    .meanings(FORCE)
    .own_entries()
    .about("Removes an operator policy")
    .example("cap")
    .runs(&async |c| policies::change(c, policy::Kind::Operator, policies::clearing(c.request)?).await),
    query(
        "list_operator_policies",
        &[],
        "Listing operator policy overrides for vhost \"{vhost}\" ...",
        Kind::Listing { columns: POLICIES, default: &[] },
    )
    .blank_if_empty()
    .of(DIAGNOSTICS)
    .about("Lists operator policies")
    .lists_metadata()
    .runs(&async |c| {
        rows_with_json_text(management::policies::list(c.broker()?, c.vhost(), policy::Kind::Operator)?, "definition")
    }),
    command(
        "set_parameter",
        &["component", "name", "value"],
        // The value is left out: it may have a malformed URI, in which no password can be recognised.
        "Setting runtime parameter \"{name}\" for component \"{component}\" in vhost \"{vhost}\" ...",
        Kind::Done(""),
    )
    .validate(policies::validate_parameter)
    .exits(&[(Code::Invalid, Exit::Unavailable)])
    .own_entries()
    .about("Sets a runtime parameter of the virtual host")
    .example(r#"federation-upstream east '{"uri": "amqp://east.example.com"}'"#)
    .dry_run(DryRun::Rehearsal)
    .options(&["force"])
    .meanings(FORCE_PARAMETER)
    .runs(&async |c| policies::set_parameter(c).await),
    command(
        "clear_parameter",
        &["component", "name"],
        "Clearing runtime parameter \"{name}\" for component \"{component}\" on vhost \"{vhost}\" ...",
        Kind::Done(""),
    )
    .exits(&[(Code::Invalid, Exit::Unavailable)])
    .own_entries()
    .about("Removes a runtime parameter")
    .example("federation-upstream east")
    .dry_run(DryRun::Rehearsal)
    .options(&["force"])
    .meanings(FORCE_PARAMETER)
    .runs(&async |c| policies::clear_parameter(c).await),
    query(
        "list_parameters",
        &[],
        "Listing runtime parameters for vhost \"{vhost}\" ...",
        Kind::Listing { columns: &["component", "name", "value"], default: &[] },
    )
    .blank_if_empty()
    .of(DIAGNOSTICS)
    .about("Lists runtime parameters")
    .lists_metadata()
    .runs(&async |c| rows_with_json_text(management::policies::parameters(c.broker()?, c.vhost())?, "value")),
    command(
        "set_global_parameter",
        &["name", "value"],
        "Setting global runtime parameter \"{name}\" ...",
        Kind::Done(""),
    )
    .validate(|request| request.document("value").map(drop))
    .exits(&[(Code::Invalid, Exit::Unavailable)])
    .own_entries()
    .about("Sets a parameter of the cluster")
    .example(r#"owner '{"team": "payments"}'"#)
    .dry_run(DryRun::Rehearsal)
    .runs(&async |c| {
        reply(c.parameters()?.set_global_parameter(OPERATOR, c.arg("name")?, c.request.document("value")?).await)
    }),
    command("clear_global_parameter", &["name"], "Clearing global runtime parameter \"{name}\" ...", Kind::Done(""))
        .own_entries()
        .about("Removes a parameter of the cluster")
        .example("owner")
        .dry_run(DryRun::Rehearsal)
        .runs(&async |c| reply(c.parameters()?.clear_global_parameter(OPERATOR, c.arg("name")?).await)),
    query(
        "list_global_parameters",
        &[],
        "Listing global runtime parameters ...",
        Kind::Listing { columns: &["name", "value"], default: &[] },
    )
    .blank_if_empty()
    .of(DIAGNOSTICS)
    .about("Lists the parameters of the cluster")
    .lists_metadata()
    .runs(&async |c| rows_with_json_text(management::policies::global_parameters(c.broker()?)?, "value")),
];
