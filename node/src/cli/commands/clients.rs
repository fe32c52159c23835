//! Commands for client connections and their channels.

use std::sync::LazyLock;

use warren_management as management;

use super::{Command, DIAGNOSTICS, Kind, command, query};
use crate::admin::connections;
use crate::admin::response::listing;
use crate::frontends::{self, ConnectionListing};

pub static COMMANDS: LazyLock<Vec<Command>> = LazyLock::new(|| {
    let of_frontends: Vec<Command> = frontends::listings().map(list_protocol).collect();
    [LISTINGS, &of_frontends, CLOSING].concat()
});

fn list_protocol(listing: &ConnectionListing) -> Command {
    let kind = Kind::Listing { columns: listing.columns, default: listing.default_columns };
    query(listing.command, &[], listing.banner, kind)
        .within(60)
        .of(DIAGNOSTICS)
        .about(listing.about)
        .runs(&async |c| connections::list_protocol(c.broker()?, c.command, c.timeout()).await)
}

const LISTINGS: &[Command] = &[
    query(
        "list_connections",
        &[],
        "Listing connections ...",
        Kind::Listing {
            columns: &[
                "pid",
                "name",
                "port",
                "host",
                "peer_port",
                "peer_host",
                "ssl",
                "ssl_protocol",
                "ssl_key_exchange",
                "ssl_cipher",
                "ssl_hash",
                "peer_cert_subject",
                "peer_cert_issuer",
                "peer_cert_serial_number",
                "peer_cert_validity",
                "state",
                "channels",
                "protocol",
                "auth_mechanism",
                "user",
                "vhost",
                "container_id",
                "timeout",
                "frame_max",
                "channel_max",
                "client_properties",
                "recv_oct",
                "recv_cnt",
                "send_oct",
                "send_cnt",
                "send_pend",
                "connected_at",
                "hold_reason",
            ],
            default: &["user", "peer_host", "peer_port", "state"],
        },
    )
    .within(60)
    .of(DIAGNOSTICS)
    .about("Lists the connections of all nodes")
    .runs(&async |c| connections::list(c.broker()?, c.timeout()).await),
    query(
        "list_channels",
        &[],
        "Listing channels ...",
        Kind::Listing {
            columns: &[
                "pid",
                "connection",
                "name",
                "number",
                "user",
                "vhost",
                "transactional",
                "confirm",
                "consumer_count",
                "messages_unacknowledged",
                "messages_uncommitted",
                "acks_uncommitted",
                "messages_unconfirmed",
                "prefetch_count",
            ],
            default: &["pid", "user", "consumer_count", "messages_unacknowledged"],
        },
    )
    .within(60)
    .of(DIAGNOSTICS)
    .about("Lists the channels of all nodes")
    .runs(&async |c| listing(management::connections::channels(c.broker()?, c.timeout()).await, "nodes")),
    query(
        "list_consumers",
        &[],
        "Listing consumers in vhost {vhost} ...",
        Kind::Listing {
            columns: &[
                "queue_name",
                "channel_pid",
                "consumer_tag",
                "ack_required",
                "prefetch_count",
                "active",
                "activity_status",
                "arguments",
                "user_provided_name",
                "user",
                "peer_host",
                "connection",
            ],
            default: &[
                "queue_name",
                "channel_pid",
                "consumer_tag",
                "ack_required",
                "prefetch_count",
                "active",
                "arguments",
            ],
        },
    )
    .within(60)
    .of(DIAGNOSTICS)
    .about("Lists consumers")
    .runs(&async |c| connections::list_consumers(c.state, c.request).await),
];

const CLOSING: &[Command] = &[
    command("close_connection", &["pid", "reason"], "Closing connection {pid}, reason: {reason}...", Kind::Done(""))
        .about("Closes a connection")
        .example("'<w1@host1.1.42>' 'stuck client'")
        .runs(&async |c| connections::close(c.broker()?, c.request).await),
    command(
        "close_all_connections",
        &["reason"],
        "Closing all connections in vhost {vhost} (limit {limit}), reason: {reason} ...",
        Kind::Result("Closed {closed} connections"),
    )
    .options(&["global", "limit", "per-connection-delay"])
    .defaults(&[("limit", "0")])
    .in_vhost()
    .about("Closes the connections to the virtual host, or all with `--global`")
    .example("-p shop 'planned maintenance' --limit 100")
    .runs(&async |c| connections::close_all(c.broker()?, c.request).await),
    command(
        "close_all_user_connections",
        &["user", "reason"],
        "Closing all connections of user \"{user}\", reason: {reason} ...",
        Kind::Result("Closed {closed} connections"),
    )
    .about("Closes a user's connections")
    .example("app 'the password has changed'")
    .runs(&async |c| connections::close_all_of_user(c.broker()?, c.request).await),
];
