//! Commands that inspect, configure, start and stop one node.

use warren_management::{self as management, App, Code, lifecycle, maintenance};

use super::{Command, DIAGNOSTICS, Kind, Own, command, query};
use crate::admin::response::{listing, reply, text};
use crate::admin::{OPERATOR, environment, history, host, log, node, tls};
use crate::cli::{document, input};
use crate::process::exit::Exit;

pub const COMMANDS: &[Command] = &[
    query("status", &[], "Status of node {node} ...", Kind::Document)
        .sections(document::status)
        .within(60)
        .of(DIAGNOSTICS)
        .options(&["unit"])
        .about("Shows the node's version, listeners, memory, disk space and totals")
        .example("--unit mb")
        .runs_anytime(&async |c| node::status(c.state).await),
    query("environment", &[], "Configuration of node {node} ...", Kind::Document)
        .within(60)
        .of(DIAGNOSTICS)
        .about("Shows the effective configuration, without secrets")
        .runs_anytime(&async |c| environment::environment(c.state)),
    query("report", &[], "Reporting server status of node {node} ...", Kind::Own(Own::Report))
        .within(60)
        .of(DIAGNOSTICS)
        .about("Shows the status and every listing, for a support request"),
    query("metrics", &[], "", Kind::Result("{text}"))
        .of(DIAGNOSTICS)
        .within(60)
        .about("Prints the node's metrics in Prometheus' text format")
        .runs(&async |c| text(management::metrics::render(c.state).await?.trim_end())),
    query("memory_breakdown", &[], "Reporting memory breakdown on node {node}...", Kind::Document)
        .sections(document::memory_breakdown)
        .within(60)
        .of(DIAGNOSTICS)
        .options(&["unit"])
        .about("Shows resident memory by category")
        .example("--unit mb")
        .runs(&async |c| reply(management::node::memory_breakdown(c.state).await)),
    query("listeners", &[], "Asking node {node} to report its protocol listeners ...", Kind::Result("{text}"))
        .within(60)
        .of(DIAGNOSTICS)
        .about("Lists the open listeners")
        .runs_anytime(&async |c| node::listeners(c.state)),
    query("server_version", &[], "Asking node {node} for its version ...", Kind::Result("{text}"))
        .within(60)
        .of(DIAGNOSTICS)
        .about("Prints the RabbitMQ version that the node reports to clients")
        .runs_anytime(&async |c| text(management::node::client_version(c.state))),
    query("await_startup", &[], "Awaiting startup of node {node} ...", Kind::Own(Own::AwaitStartup))
        .within(300)
        .about("Waits until the node has booted"),
    query("wait", &["pidfile?"], "Waiting for the process of node {node} to start ...", Kind::Own(Own::Wait))
        .within(10)
        .of(DIAGNOSTICS)
        .options(&["pid"])
        .about("Waits until the node of a pid file or process id has booted")
        .example("--pid 4711 --timeout 60"),
    command("stop", &["pidfile?"], "Stopping and halting node {node} ...", Kind::Own(Own::Stop))
        .options(&["idempotent"])
        .about("Stops the node, and waits for its process to exit if that is on this machine")
        .runs_anytime(&async |c| node::stop(c.state)),
    command("shutdown", &[], "Shutting down node {node} ...", Kind::Own(Own::Shutdown))
        .options(&["no-wait"])
        .within(120)
        .about("Stops a local node and waits for the process to exit"),
    command("stop_app", &[], "Stopping the app on node {node} ...", Kind::Own(Own::Restart))
        .about("Stops serving clients and peers; the process stays")
        .runs_anytime(&async |c| reply(lifecycle::set_app(c.state, OPERATOR, App::Stopped))),
    command("start_app", &[], "Starting node {node} ...", Kind::Own(Own::Restart))
        .about("Undoes stop_app")
        .runs_anytime(&async |c| reply(lifecycle::set_app(c.state, OPERATOR, App::Started))),
    command(
        "suspend_listeners",
        &[],
        "Will suspend client connection listeners. New client connections will not be accepted.",
        Kind::Done(""),
    )
    .about("Stops accepting client connections")
    .runs(&async |c| reply(maintenance::suspend_listeners(c.state, OPERATOR).await)),
    command(
        "resume_listeners",
        &[],
        "Will resume client connection listeners. The node will accept client connections again.",
        Kind::Done(""),
    )
    .about("Accepts client connections again")
    .runs(&async |c| reply(maintenance::resume_listeners(c.state, OPERATOR).await)),
    command(
        "set_vm_memory_high_watermark",
        &["limit", "value?"],
        "Setting memory threshold on {node} to {threshold} ...",
        Kind::Done(""),
    )
    .validate(|request| node::memory_limit(request).map(drop))
    .prepare(input::memory_limit)
    .within(60)
    .about("Sets the memory limit until the next restart: a fraction, or `absolute` and a size")
    .example("absolute 4GiB")
    .runs(&async |c| node::set_memory_limit(c.broker()?, c.request)),
    command(
        "set_disk_free_limit",
        &["limit", "value?"],
        "Setting disk free limit on {node} to {threshold} ...",
        Kind::Done(""),
    )
    .validate(|request| node::disk_limit(request).map(drop))
    .prepare(input::disk_limit)
    .within(60)
    .about("Sets the free disk space limit until the next restart: a size, or `mem_relative` and a factor")
    .example("2GB")
    .runs(&async |c| node::set_disk_limit(c.broker()?, c.request).await),
    command("set_log_level", &["level"], "Setting log level to \"{level}\" on node {node} ...", Kind::Done(""))
        .exits(&[(Code::Invalid, Exit::Usage)])
        .within(60)
        .of(DIAGNOSTICS)
        .about("Sets the log level until the next restart")
        .example("debug")
        .runs_anytime(&async |c| host::set_log_level(c.request)),
    query("log_location", &[], "Log file location on node {node} ...", Kind::Result("{text}"))
        .within(60)
        .of(DIAGNOSTICS)
        .options(&["all"])
        .about("Prints where the node logs to")
        .meanings(&[("all", "Prints every place that the node logs to, not only the first")])
        .runs_anytime(&async |c| host::log_location(c.state, c.request)),
    query("log_tail", &[], "Last {number} lines of the log on node {node} ...", Kind::Lines)
        .within(60)
        .of(DIAGNOSTICS)
        .options(&["number"])
        .defaults(&[("number", "10")])
        .about("Prints the last lines of the log file")
        .example("--number 50")
        .runs_anytime(&async |c| log::tail(c.state, c.request).await),
    query("log_tail_stream", &[], "Streaming logs from node {node} ...", Kind::Own(Own::FollowLog))
        .of(DIAGNOSTICS)
        .options(&["duration"])
        .about("Follows the log file, for `--duration` seconds if given")
        .example("--duration 60")
        .runs_anytime(&async |c| log::follow(c.state, c.request).await),
    query(
        "list_history",
        &[],
        "Listing the history of the cluster ...",
        Kind::Listing {
            columns: &["time", "node", "category", "event", "user", "vhost", "name", "details"],
            default: &["time", "node", "event", "user", "vhost", "name"],
        },
    )
    .within(60)
    .of(DIAGNOSTICS)
    .options(&["category", "event", "user", "in-vhost", "on-node", "search", "since", "until", "limit"])
    .about("Lists what happened to the cluster and who changed what")
    .example("--category deletion --since 2h")
    .meanings(&[
        ("category", "One of cluster, admin, deletion, drop, topology, login and routine"),
        ("event", "An event such as queue.purged, or its first words"),
        ("user", "Only what this user did"),
        ("in-vhost", "Only what happened in this virtual host"),
        ("on-node", "Only what this node recorded"),
        ("search", "Text that an entry contains"),
        ("since", "A time, a date, or an age such as 15m, 2h or 7d"),
        ("until", "Only entries before this time, date or age"),
        ("limit", "How many of the latest entries to list, up to 1000 (default: 100)"),
    ])
    .runs(&async |c| history::list(c.broker()?, c.request).await),
    query("consume_event_stream", &[], "", Kind::Own(Own::FollowEvents))
        .of(DIAGNOSTICS)
        .options(&["duration", "pattern"])
        .about("Prints the node's events as lines of JSON; `--pattern` selects them by name")
        .example("--pattern '^queue' --duration 10")
        .runs(&async |c| node::follow_events(c.broker()?, c.request)),
    command(
        "rotate_logs",
        &["words*"],
        "Rotating logs for node {node} ...",
        Kind::Done("Log file reopened. Use logrotate or a similar tool to rotate it."),
    )
    .within(60)
    .about("Reopens the log file")
    .runs_anytime(&async |c| log::reopen(c.state).await),
    query(
        "resolver_info",
        &[],
        "Asking node {node} for its effective hostname resolver configuration...",
        Kind::Result("{text}"),
    )
    .within(60)
    .of(DIAGNOSTICS)
    .about("Shows the host's name resolution settings")
    .runs_anytime(&async |c| host::resolver_info(c.state)),
    query(
        "resolve_hostname",
        &["hostname"],
        "Resolving host name {hostname} on node {node} ...",
        Kind::Result("{text}"),
    )
    .within(60)
    .of(DIAGNOSTICS)
    .options(&["address-family", "offline"])
    .about("Resolves a host name on the node")
    .example("localhost --address-family ipv4")
    .meanings(&[("offline", "Has no effect: the node always resolves the name")])
    .runs_anytime(&async |c| host::resolve_hostname(c.request).await),
    query("os_env", &[], "Listing environment variables of node {node} ...", Kind::Result("{text}"))
        .within(60)
        .of(DIAGNOSTICS)
        .about("Lists the node's Warren and RabbitMQ environment variables, without secrets")
        .runs_anytime(&async |_| host::os_env()),
    query("command_line_arguments", &[], "Command line arguments of node {node} ...", Kind::Result("{text}"))
        .within(60)
        .of(DIAGNOSTICS)
        .about("Prints the node's command line")
        .runs_anytime(&async |_| host::command_line_arguments()),
    query("erlang_cookie_hash", &[], "Asking node {node} its Erlang cookie hash...", Kind::Result("{text}"))
        .within(60)
        .of(DIAGNOSTICS)
        .about("Prints a hash of the cluster secret, to compare nodes by")
        .runs(&async |c| node::secret_hash(c.broker()?)),
    query("cipher_suites", &[], "Listing available cipher suites in OpenSSL format", Kind::Result("{text}"))
        .within(60)
        .of(DIAGNOSTICS)
        .options(&["format", "all"])
        .about("Lists all TLS cipher suites that the node supports; the only format is `openssl`")
        .meanings(&[
            ("format", "Style of the names; the only one is `openssl`"),
            ("all", "Has no effect: all suites are always listed"),
        ])
        .runs_anytime(&async |c| tls::cipher_suites(c.request)),
    query(
        "message_size_stats",
        &[],
        "Gathering message size statistics across the cluster using node {node} ...",
        Kind::Grid(&["Message Size", "Count", "Percentage"]),
    )
    .within(60)
    .of(DIAGNOSTICS)
    .about("Counts the messages published to the running nodes by size")
    .runs(&async |c| listing(management::message_sizes::list(c.broker()?, c.timeout()).await, "nodes")),
];
