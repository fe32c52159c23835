//! Health checks.

use super::{Command, DIAGNOSTICS, Kind, Own, Question, Tool, command, query};
use crate::admin::response::done;
use crate::admin::{checks, connections, node, tls};
use crate::cli::input;

pub const COMMANDS: &[Command] = &[
    query(
        "ping",
        &[],
        "Will ping {node}. This only checks that its process responds. Timeout: {timeout_ms} ms.",
        Kind::Own(Own::Ping),
    )
    .within(60)
    .of(DIAGNOSTICS)
    .about("Checks that the process responds")
    .runs_anytime(&async |_| done()),
    query(
        "check_running",
        &[],
        "Checking if Warren is running on node {node} ...",
        Kind::Result("Warren on node {node} is fully booted and running"),
    )
    .check()
    .within(60)
    .of(DIAGNOSTICS)
    .about("Checks that the node has booted")
    .runs_anytime(&async |c| checks::running(c.state)),
    query(
        "check_health",
        &[],
        "Checking the health of the cluster of node {node} ...",
        Kind::Result("Health check passed"),
    )
    .check()
    .options(&["local", "critical"])
    .within(60)
    .of(DIAGNOSTICS)
    .about("Fails if something is wrong with the cluster, and says how to fix it")
    .meanings(&[
        ("local", "Counts only the findings that name this node"),
        ("critical", "Counts only critical findings"),
    ])
    .runs(&async |c| checks::findings(c.state, c.request).await),
    query("node_health_check", &["words*"], "", Kind::Own(Own::NodeHealthCheck))
        .within(70)
        .of(DIAGNOSTICS)
        .about("Deprecated; checks that the node has booted"),
    query("is_running", &[], "Asking node {node} for its status ...", Kind::Result("{text}"))
        .within(60)
        .of(DIAGNOSTICS)
        .about("Tells whether the node has booted")
        .runs_anytime(&async |c| node::is_running(c.state)),
    query("is_booting", &[], "Asking node {node} for its boot status ...", Kind::Result("{text}"))
        .within(60)
        .of(DIAGNOSTICS)
        .about("Tells whether the node is booting, and its current step")
        .runs_anytime(&async |c| node::is_booting(c.state)),
    query(
        "alarms",
        &[],
        "Asking node {node} to report any known resource alarms ...",
        Kind::Own(Own::Alarms(Question::List)),
    )
    .within(60)
    .of(DIAGNOSTICS)
    .about("Lists the cluster's memory and disk alarms")
    .runs(&async |c| checks::alarms(c.broker()?)),
    query(
        "check_alarms",
        &[],
        "Asking node {node} to report any local or cluster-wide resource alarms ...",
        Kind::Own(Own::Alarms(Question::Check)),
    )
    .check()
    .within(60)
    .of(DIAGNOSTICS)
    .about("Fails if any node has an alarm")
    .runs(&async |c| checks::alarms(c.broker()?)),
    query(
        "check_local_alarms",
        &[],
        "Asking node {node} to report any local resource alarms ...",
        Kind::Own(Own::Alarms(Question::CheckLocal)),
    )
    .check()
    .within(60)
    .of(DIAGNOSTICS)
    .about("Fails if this node has an alarm")
    .runs(&async |c| checks::alarms(c.broker()?)),
    query(
        "certificates",
        &[],
        "Certificates of node {node} ...",
        Kind::Listing {
            columns: &["protocol", "interface", "port", "file", "subject", "issuer", "serial_number", "expires_on"],
            default: &["protocol", "port", "file", "subject", "expires_on"],
        },
    )
    .within(60)
    .of(DIAGNOSTICS)
    .about("Lists the certificates that the listeners have loaded")
    .runs_anytime(&async |c| tls::certificates(c.state)),
    query(
        "list_node_auth_attempt_stats",
        &[],
        "Listing authentication attempts for node {node} ...",
        Kind::Listing {
            columns: &[
                "remote_address",
                "username",
                "protocol",
                "auth_attempts",
                "auth_attempts_failed",
                "auth_attempts_succeeded",
            ],
            default: &["protocol", "auth_attempts", "auth_attempts_failed", "auth_attempts_succeeded"],
        },
    )
    .options(&["by-source"])
    .within(60)
    .of(DIAGNOSTICS)
    .about("Counts the node's logins by protocol, or also by address and user")
    .runs(&async |c| connections::login_attempts(c.broker()?, c.request)),
    command(
        "reset_node_auth_attempt_metrics",
        &[],
        "Resetting authentication attempts for node {node} ...",
        Kind::Done(""),
    )
    .within(60)
    .of(DIAGNOSTICS)
    .about("Sets the node's counts of logins to zero")
    .runs(&async |c| connections::reset_logins(c.broker()?)),
    query("tls_versions", &[], "Listing all TLS versions supported by the runtime...", Kind::Result("{text}"))
        .within(60)
        .of(DIAGNOSTICS)
        .about("Lists the TLS versions that a listener can offer")
        .runs_anytime(&async |_| tls::versions()),
    query(
        "check_certificate_expiration",
        &[],
        "Checking certificate expiration on node {node} ...",
        Kind::Result("No certificates are expiring within {within} {unit}."),
    )
    .check()
    .options(&["within", "unit"])
    .defaults(&[("within", "4"), ("unit", "weeks")])
    .within(60)
    .of(DIAGNOSTICS)
    .about("Fails if a certificate in use expires soon")
    .example("--within 2 --unit months")
    .meanings(&[("unit", "Unit of `--within`: `days`, `weeks`, `months` or `years`")])
    .runs_anytime(&async |c| checks::certificate_expiration(c.state, c.request)),
    query(
        "check_port_listener",
        &["port"],
        "Asking node {node} if there's an active listener on port {port} ...",
        Kind::Result("A listener for port {port} is running on node {node}."),
    )
    .check()
    .within(60)
    .of(DIAGNOSTICS)
    .about("Checks that the node listens on a port")
    .example("5672")
    .runs_anytime(&async |c| checks::port_listener(c.state, c.request)),
    query(
        "check_protocol_listener",
        &["protocol"],
        "Asking node {node} if there's an active listener for protocol {protocol} ...",
        Kind::Result("A listener for protocol {protocol} is running on node {node}."),
    )
    .check()
    .within(60)
    .of(DIAGNOSTICS)
    .about("Checks that the node has a listener for a protocol")
    .example("amqp")
    .runs_anytime(&async |c| checks::protocol_listener(c.state, c.request)),
    query(
        "check_port_connectivity",
        &[],
        "Testing TCP connections to all active listeners on node {node} ...",
        Kind::Own(Own::CheckPortConnectivity),
    )
    .check()
    .prepare(input::client_address)
    .within(30)
    .of(DIAGNOSTICS)
    .about("Connects to each of the node's listeners"),
    query("check_virtual_hosts", &[], "Checking if all vhosts are running on node {node} ...", Kind::Result("{text}"))
        .check()
        .within(60)
        .of(DIAGNOSTICS)
        .about("Checks that the node serves all virtual hosts")
        .runs(&async |c| checks::virtual_hosts(c.state)),
    query(
        "check_if_node_is_quorum_critical",
        &[],
        "Checking if node {node} is critical for quorum of any quorum queues or streams ...",
        Kind::Result("{text}"),
    )
    .check()
    .of(&[Tool::Queues, Tool::Diagnostics, Tool::Upgrade])
    .within(60)
    .about("Fails if stopping the node would cost a queue or the metadata store its quorum")
    .runs(&async |c| checks::quorum_critical(c.state).await),
    query(
        "check_for_quorum_queues_without_an_elected_leader",
        &["pattern?"],
        "Checking leader health of quorum queues matching '{pattern}' in {vhost_scope} ...",
        Kind::Result("{text}"),
    )
    .check()
    .of(DIAGNOSTICS)
    .options(&["across-all-vhosts"])
    .within(60)
    .about("Fails if a matching quorum queue has no leader")
    .example("'^orders' --across-all-vhosts")
    .runs(&async |c| checks::leaders(c.state, c.request).await),
    query(
        "check_if_new_quorum_queue_replicas_have_finished_initial_sync",
        &[],
        "Checking if all quorum queue members on node {node} have caught up ...",
        Kind::Result("{text}"),
    )
    .check()
    .of(&[Tool::Queues, Tool::Diagnostics])
    .within(60)
    .about("Fails while a new replica on the node is catching up")
    .runs(&async |c| checks::initial_sync(c.broker()?)),
    query(
        "check_if_metadata_store_is_initialized",
        &[],
        "Checking if metadata store on node {node} has completed its initialisation ...",
        Kind::Result("{text}"),
    )
    .check()
    .of(DIAGNOSTICS)
    .within(60)
    .about("Checks that the metadata store has started")
    .runs(&async |c| checks::metadata_is_initialized(c.broker()?)),
    query(
        "check_if_metadata_store_is_initialized_with_data",
        &[],
        "Checking if metadata store on node {node} is initialised and has data ...",
        Kind::Result("{text}"),
    )
    .check()
    .of(DIAGNOSTICS)
    .within(60)
    .about("Checks that the metadata store holds a virtual host")
    .runs(&async |c| checks::metadata_has_data(c.broker()?)),
    query(
        "check_metadata_leader",
        &[],
        "Checking if a metadata leader reaches node {node} ...",
        Kind::Result("{text}"),
    )
    .check()
    .of(DIAGNOSTICS)
    .within(60)
    .about("Fails if no metadata leader reaches the node")
    .runs(&async |c| checks::metadata_leader(c.broker()?)),
    query(
        "check_if_any_deprecated_features_are_used",
        &[],
        "Checking if any deprecated features are used on node {node} ...",
        Kind::Own(Own::CheckDeprecated),
    )
    .check()
    .of(DIAGNOSTICS)
    .within(60)
    .about("Fails if a deprecated feature is in use")
    .runs(&async |c| checks::deprecated_features(c.broker()?)),
    query("eval", &["expression*"], "", Kind::Own(Own::Eval))
        .within(60)
        .about("Answers the fixed Erlang expressions of common probes; any other exits with status 64")
        .example("'node().'"),
];
