//! Virtual hosts.

use warren_management::Code;
use warren_management::vhosts;

use super::{Command, DIAGNOSTICS, DryRun, Kind, Own, command, query};
use crate::admin::response::{reply, rows};
use crate::admin::{OPERATOR, access, policies};
use crate::cli::limits;
use crate::process::exit::Exit;

pub const COMMANDS: &[Command] = &[
    query(
        "list_vhosts",
        &[],
        "Listing vhosts ...",
        Kind::Listing {
            columns: &[
                "name",
                "description",
                "tags",
                "default_queue_type",
                "protected_from_deletion",
                "tracing",
                "cluster_state",
                "metadata",
                "quota_bytes",
                "quota_used_bytes",
            ],
            default: &["name"],
        },
    )
    .blank_if_empty()
    .of(DIAGNOSTICS)
    .about("Lists virtual hosts")
    .lists_metadata()
    .runs(&async |c| rows(vhosts::list(c.broker()?)?)),
    command("add_vhost", &["name"], "Adding vhost \"{name}\" ...", Kind::Done(""))
        .exits(&[(Code::Invalid, Exit::Usage)])
        .options(&["description", "tags", "default-queue-type"])
        .own_entries()
        .about("Creates a virtual host unless it exists")
        .example("shop --description 'Orders and carts' --default-queue-type quorum")
        .dry_run(DryRun::Rehearsal)
        .runs(&async |c| {
            reply(c.accounts()?.add_vhost(OPERATOR, c.arg("name")?, &access::vhost_settings(c.request)?).await)
        }),
    command("update_vhost_metadata", &["name"], "Updating metadata of vhost \"{name}\" ...", Kind::Done(""))
        .exits(&[(Code::Invalid, Exit::Usage)])
        .options(&["description", "tags", "default-queue-type"])
        .about("Changes the given settings of a virtual host")
        .example("shop --tags production,eu")
        .dry_run(DryRun::Rehearsal)
        .runs(&async |c| {
            reply(c.accounts()?.update_vhost(OPERATOR, c.arg("name")?, &access::vhost_settings(c.request)?).await)
        }),
    command("set_vhost_tags", &["name", "tags*"], "Setting tags for vhost \"{name}\" to {tags} ...", Kind::Done(""))
        .own_entries()
        .about("Replaces a virtual host's tags")
        .example("shop production eu")
        .runs(&async |c| access::set_vhost_tags(c.broker()?, c.request).await),
    command(
        "enable_vhost_deletion_protection",
        &["name"],
        "Enabling deletion protection for vhost \"{name}\" ...",
        Kind::Done(""),
    )
    .about("Makes delete_vhost fail for a virtual host")
    .example("shop")
    .runs(&async |c| access::protect_vhost(c.broker()?, c.request, true).await),
    command(
        "disable_vhost_deletion_protection",
        &["name"],
        "Disabling deletion protection for vhost \"{name}\" ...",
        Kind::Done(""),
    )
    .about("Allows a virtual host to be deleted")
    .example("shop")
    .runs(&async |c| access::protect_vhost(c.broker()?, c.request, false).await),
    command(
        "trace_on",
        &[],
        "Starting tracing for vhost \"{vhost}\" ...",
        Kind::Done("Trace enabled for vhost {vhost}"),
    )
    .in_vhost()
    .about("Copies the virtual host's messages to `amq.rabbitmq.trace`, on all nodes")
    .runs(&async |c| access::trace_vhost(c.broker()?, c.request, true).await),
    command(
        "trace_off",
        &[],
        "Stopping tracing for vhost \"{vhost}\" ...",
        Kind::Done("Trace disabled for vhost {vhost}"),
    )
    .in_vhost()
    .about("Stops tracing the virtual host")
    .runs(&async |c| access::trace_vhost(c.broker()?, c.request, false).await),
    command("delete_vhost", &["name"], "Deleting vhost \"{name}\" ...", Kind::Done(""))
        .own_entries()
        .about("Deletes a virtual host with its contents and closes its connections")
        .example("shop")
        .dry_run(DryRun::Rehearsal)
        .runs(&async |c| access::delete_vhost(c).await),
    command(
        "set_vhost_limits",
        &["definition"],
        "Setting vhost limits to \"{definition}\" for vhost \"{vhost}\" ...",
        Kind::Done(""),
    )
    .validate(policies::validate_vhost_limits)
    .exits(&[(Code::Invalid, Exit::Unavailable)])
    .own_entries()
    .about("Sets `max-connections`, `max-queues` and `max-bytes` from a JSON object")
    .example(r#"-p shop '{"max-connections": 500, "max-queues": 20000}'"#)
    .dry_run(DryRun::Rehearsal)
    .runs(&async |c| policies::set_vhost_limits(c.parameters()?, c.request).await),
    command("clear_vhost_limits", &[], "Clearing vhost \"{vhost}\" limits ...", Kind::Done(""))
        .own_entries()
        .about("Removes the virtual host's limits")
        .dry_run(DryRun::Rehearsal)
        .runs(&async |c| policies::clear_vhost_limits(c.parameters()?, c.request).await),
    query("list_vhost_limits", &[], "", Kind::Own(Own::ListLimits(limits::Owner::Vhost)))
        .options(&["global"])
        .of(DIAGNOSTICS)
        .about("Lists the limits of one virtual host or all")
        .lists_metadata()
        .runs(&async |c| policies::list_vhost_limits(c.broker()?, c.request)),
    command(
        "reconcile_vhosts",
        &[],
        "Will make sure that all nodes serve all virtual hosts ...",
        Kind::Result("{text}"),
    )
    .within(60)
    .about("Waits until all running nodes serve the same virtual hosts")
    .runs(&async |c| access::reconcile_vhosts(c.broker()?, c.request).await),
    command(
        "restart_vhost",
        &[],
        "Trying to restart vhost '{vhost}' on node '{node}' ...",
        Kind::Result("Vhost '{vhost}' is already running on node '{node}'"),
    )
    .exits(&[(Code::NoSuchVhost, Exit::Software)])
    .within(60)
    .in_vhost()
    .about("Checks that the node has the virtual host; one cannot stop on its own")
    .runs(&async |c| reply(c.broker()?.accounts().existing_vhost(c.vhost()).map(drop))),
];
