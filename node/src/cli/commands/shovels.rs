//! Shovels and federation.

use super::{Command, DIAGNOSTICS, Kind, command, query};
use crate::admin::shovels;

const SHOVELS: &[&str] = &[
    "name",
    "vhost",
    "type",
    "state",
    "source_protocol",
    "source",
    "destination_protocol",
    "destination",
    "source_queue",
    "source_exchange",
    "source_exchange_key",
    "source_address",
    "destination_queue",
    "destination_exchange",
    "destination_exchange_key",
    "destination_address",
    "remaining",
    "remaining_unacked",
    "pending",
    "forwarded",
    "last_changed",
    "termination_reason",
    "node",
];
const LINKS: &[&str] = &[
    "id",
    "vhost",
    "type",
    "exchange",
    "upstream_exchange",
    "queue",
    "upstream_queue",
    "consumer_tag",
    "upstream",
    "uri",
    "status",
    "forwarded",
    "last_changed",
    "error",
    "node",
];

pub const COMMANDS: &[Command] = &[
    query("shovel_status", &[], "Listing shovels ...", Kind::Listing { columns: SHOVELS, default: &[] })
        .of(DIAGNOSTICS)
        .about("Lists the shovels of all virtual hosts")
        .runs(&async |c| shovels::shovel_status(c.broker()?, c.request).await),
    command("restart_shovel", &["name"], "Restarting shovel \"{name}\" in vhost \"{vhost}\" ...", Kind::Done(""))
        .in_vhost()
        .about("Makes a shovel reconnect")
        .example("move")
        .runs(&async |c| shovels::restart_shovel(c.broker()?, c.request).await),
    command("delete_shovel", &["name"], "Deleting shovel \"{name}\" in vhost \"{vhost}\" ...", Kind::Done(""))
        .options(&["force"])
        .own_entries()
        .about("Deletes a dynamic shovel")
        .example("move")
        .meanings(&[("force", "Deletes the shovel even if it is marked `internal`")])
        .runs(&async |c| shovels::delete_shovel(c.broker()?, c.request).await),
    query("federation_status", &[], "Listing federation links ...", Kind::Listing { columns: LINKS, default: &[] })
        .options(&["only-down"])
        .of(DIAGNOSTICS)
        .about("Lists the federation links of all virtual hosts")
        .runs(&async |c| shovels::federation_status(c.broker()?, c.request).await),
    command("restart_federation_link", &["id"], "Restarting federation link {id} ...", Kind::Done(""))
        .about("Makes a federation link reconnect")
        .example("3fa85f64")
        .runs(&async |c| shovels::restart_link(c.broker()?, c.request).await),
    command("forget_upstream_queue", &["queue"], "Forgetting upstream queue \"{queue}\" ...", Kind::Done(""))
        .in_vhost()
        .about("Gives up an old upstream queue that a link or shovel cannot drain")
        .example("'federation: orders -> west'")
        .runs(&async |c| shovels::forget_upstream_queue(c.broker()?, c.request).await),
];
