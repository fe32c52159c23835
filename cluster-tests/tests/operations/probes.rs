//! What Testcontainers, the cluster operator and start scripts wait for. The image is tested in `deploy/containers`.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::os::unix::fs::MetadataExt as _;
use std::time::Duration;

use rustix::process::{Pid, Signal, getsid, kill_process};
use warren_cluster_tests::{Node, PortBlock, Setup, Stop, compile_preload, wait_for};

const LIMIT: Duration = Duration::from_secs(60);
const REACHED_SIZE: &str = "rabbit_nodes:reached_target_cluster_size().";
/// The health check that many Compose files have.
const IS_HEALTHY: &str = "
    { true, rabbit_app_booted_and_running } = { rabbit:is_booted(node()), rabbit_app_booted_and_running },
    { [], no_alarms } = { rabbit:alarms(), no_alarms },
    [] /= rabbit_networking:active_listeners(),
    rabbitmq_node_is_healthy.";
/// What the cluster operator's alert rules read from `/metrics`, beside the links.
const ALERT_SERIES: &str = "
    alarms_file_descriptor_limit alarms_free_disk_space_watermark alarms_memory_used_watermark build_info
    channel_messages_unroutable_dropped_total channel_messages_unroutable_returned_total connections
    connections_closed_total connections_opened_total disk_space_available_bytes disk_space_available_limit_bytes
    identity_info process_max_fds process_max_tcp_sockets process_open_fds process_open_tcp_sockets";

/// The whole response to a request without credentials.
fn get(port: u16, path: &str) -> String {
    let mut socket = TcpStream::connect(("127.0.0.1", port)).unwrap();
    socket.set_read_timeout(Some(LIMIT)).unwrap();
    write!(socket, "GET {path} HTTP/1.0\r\nHost: localhost\r\n\r\n").unwrap();
    let mut response = String::new();
    socket.read_to_string(&mut response).unwrap();
    response
}

fn eval(node: &Node, expression: &str) -> String {
    node.ctl_ok(&["eval", expression]).trim_end().to_owned()
}

#[test]
fn a_member_that_is_down_fails_no_startup_probe_and_shows_in_the_metrics() {
    let metrics = PortBlock::new();
    let setup = Setup::new().http().line("cluster_formation.target_cluster_size_hint = 3");
    let mut cluster = setup.lay_out_with_one_to_come(2);
    let listener = format!("prometheus.tcp.ip = 127.0.0.1\nprometheus.tcp.port = {}\n", metrics.amqp(0));
    cluster[0].configure(|text| text + &listener);
    cluster.start_first(2);
    let http = cluster.http_port(0);
    let size_check = || get(http, "/api/health/checks/reached-target-cluster-size");
    let await_link = |state: u8| {
        let sample = format!("\nerlang_vm_dist_node_state{{peer=\"w3@localhost\"}} {state}\n");
        wait_for(&sample, LIMIT, || get(metrics.amqp(0), "/metrics").contains(&sample).then_some(()));
    };
    assert!(size_check().contains(" 503 "));
    assert_eq!(eval(&cluster[0], REACHED_SIZE), "false");

    cluster.restart(2);
    await_link(3);
    cluster[2].stop(Stop::Kill);
    await_link(1);
    assert!(size_check().contains(" 200 "));
    assert_eq!(eval(&cluster[0], REACHED_SIZE), "true");

    let page = get(metrics.amqp(0), "/metrics");
    assert_eq!(page.matches("\nerlang_vm_dist_node_state{").count(), 2, "{page}");
    for name in ALERT_SERIES.split_whitespace() {
        let has_sample = [' ', '{'].iter().any(|next| page.contains(&format!("\nrabbitmq_{name}{next}")));
        assert!(has_sample, "no rabbitmq_{name} in {page}");
    }
}

#[test]
fn a_node_has_the_log_lines_and_the_answers_that_tools_wait_for() {
    let cluster = Setup::new().start(1);
    let node = &cluster[0];
    wait_for("the last line of a start", LIMIT, || node.log().contains("Server startup complete;").then_some(()));
    assert!(node.log().contains(&format!("started TCP listener on 127.0.0.1:{}\n", node.amqp_port())));

    assert_eq!(eval(node, "node()."), "w1@localhost");
    assert_eq!(eval(node, "rabbit:is_running()."), "true");
    assert_eq!(eval(node, IS_HEALTHY), "rabbitmq_node_is_healthy");
    for (password, answer) in [("guest", "{ok,"), ("wrong", "{refused,")] {
        let arguments = format!(r#"list_to_binary("guest"), list_to_binary("{password}")"#);
        assert!(eval(node, &format!("rabbit_access_control:check_user_pass_login({arguments}).")).starts_with(answer));
    }
    assert_eq!(node.ctl(&["eval", "rabbit:stop()."]).status.code(), Some(64));
    node.ctl_ok(&["set_vm_memory_high_watermark", "0"]);
    let failed =
        wait_for("a failed check", LIMIT, || Some(node.ctl(&["eval", IS_HEALTHY])).filter(|ran| !ran.status.success()));
    assert!(failed.status.code() == Some(69) && String::from_utf8_lossy(&failed.stderr).contains("[memory]"));
    node.ctl_ok(&["stop_app"]);
    assert_eq!(eval(node, "rabbit:is_booted(node())."), "false");
}

/// Kills a node that is no child of the test.
struct Detached(Pid);

impl Drop for Detached {
    fn drop(&mut self) {
        let _ = kill_process(self.0, Signal::KILL);
    }
}

#[test]
fn a_detached_node_has_its_own_session_and_logs_to_a_file() {
    let cluster = Setup::new().lay_out(1);
    let node = &cluster[0];
    // Reading its output to the end shows that the node holds neither pipe.
    let start = || node.server_command().args(["start", "-detached"]).output().unwrap();
    assert!(start().status.success());
    let first_command = node.ctl(&["ping"]);
    let pid = wait_for("the pid file", LIMIT, || {
        Pid::from_raw(fs::read_to_string(node.data_dir().join("w1@localhost.pid")).ok()?.trim().parse().ok()?)
    });
    let _process = Detached(pid);
    assert!(first_command.status.success(), "{first_command:?}");
    node.ctl_ok(&["await_startup"]);
    assert_eq!(getsid(Some(pid)).unwrap(), pid);
    let log = node.data_dir().join("log/w1@localhost.log");
    wait_for("the log file", LIMIT, || fs::read_to_string(&log).ok()?.contains("started TCP listener").then_some(()));

    let second = start();
    assert!(second.status.code() == Some(78) && String::from_utf8_lossy(&second.stderr).contains("in use"));
    node.ctl_ok(&["stop_app"]);
    node.ctl_ok(&["start_app"]);
    node.ctl_ok(&["shutdown"]);
}

#[test]
fn a_node_is_ready_on_every_port_once_its_amqp_port_is_open() {
    let ports = PortBlock::new();
    let metrics_port = ports.amqp(0);
    let mut cluster = Setup::new().http().line(&format!("prometheus.tcp.port = {metrics_port}")).lay_out(1);
    cluster[0].start();

    // Without a pause, so as to arrive between two steps of the start.
    while TcpStream::connect(("127.0.0.1", cluster[0].amqp_port())).is_err() {
        assert_eq!(cluster[0].exited(), None);
    }

    TcpStream::connect(("127.0.0.1", cluster.http_port(0))).expect("the HTTP port is open");
    TcpStream::connect(("127.0.0.1", metrics_port)).expect("the Prometheus port is open");
    cluster[0].ctl_ok(&["check_running"]);

    // This refusal takes both ends of a standby's link.
    let url = format!("http://guest:guest@127.0.0.1:{}", cluster.http_port(0));
    let follow = cluster[0].command().args(["standby", "-n", cluster[0].name(), "follow", &url]).output().unwrap();
    assert!(String::from_utf8_lossy(&follow.stderr).contains("leads to this cluster itself"), "{follow:?}");
}

#[test]
fn commands_reach_a_node_whose_directory_cannot_hold_a_private_socket() {
    let mut cluster = Setup::new().lay_out(1);
    let library = compile_preload("src/faults/shared_folder.c", &cluster.directory());
    let node = &mut cluster[0];
    node.set_variable("LD_PRELOAD", library.to_str().unwrap());
    node.set_variable("SHARED_FOLDER", node.data_dir().to_str().unwrap());

    for _ in ["the first container", "a new one, which has only the data"] {
        node.start();
        node.wait_ready(LIMIT);
        // With that secret, only the socket lets a command in.
        node.ctl_ok(&["--erlang-cookie", "wrong", "list_users"]);
        node.stop(Stop::Kill);

        let pointer = node.own_file("admin-socket-dir").unwrap();
        let (_, directory) = pointer.trim_end().split_once(' ').unwrap();
        assert_eq!(fs::metadata(directory).unwrap().mode() & 0o777, 0o700);
        fs::remove_file(format!("{directory}/admin.sock")).unwrap();
        fs::remove_dir(directory).unwrap();
    }
}

#[test]
fn a_node_does_not_start_empty_beside_its_data_under_another_host_name() {
    let mut cluster = Setup::new().lay_out(1);
    let node = &mut cluster[0];
    let former = format!("{}@old-container", node.name().split_once('@').unwrap().0);
    let old = node.data_dir().join(&former);
    fs::create_dir_all(&old).unwrap();
    fs::write(old.join("node.json"), "").unwrap();
    let (status, said) = node.refused_start(LIMIT);
    assert!(status == Some(78) && said.contains(&format!("WARREN_NODENAME={former}")), "{status:?} {said}");
    assert!(!node.data_dir().join(node.name()).exists());

    // Of several directories, the one that was written last is offered, in whatever order they are listed.
    let others = ["a", "z"].map(|suffix| format!("{former}-{suffix}"));
    for (hours, latest) in (1..).zip(&others) {
        fs::create_dir(node.data_dir().join(latest)).unwrap();
        let file = fs::File::create(node.data_dir().join(latest).join("node.json")).unwrap();
        file.set_modified(std::time::SystemTime::now() + Duration::from_hours(hours)).unwrap();
        let (_, said) = node.refused_start(LIMIT);
        assert!(said.contains(&format!("WARREN_NODENAME={latest}.")), "{said}");
        assert!(said.contains(&format!("{hours} more host names")), "{said}");
    }
    for other in others {
        fs::remove_dir_all(node.data_dir().join(other)).unwrap();
    }

    // Two nodes of one list of peers share the directory on purpose.
    let name = node.name().to_owned();
    let peers = format!(
        "cluster_formation.classic_config.nodes.1 = {name}\ncluster_formation.classic_config.nodes.2 = {former}\n"
    );
    let check = |node: &Node| String::from_utf8(node.server_command().arg("--check").output().unwrap().stderr).unwrap();
    assert!(check(node).contains("has no data"));
    node.configure(|text| {
        text.lines()
            .filter(|line| !line.contains("classic_config.nodes"))
            .flat_map(|line| [line, "\n"])
            .collect::<String>()
            + &peers
    });
    assert!(!check(node).contains("has no data"));
}

#[test]
fn the_check_of_a_blank_node_names_what_stops_its_first_boot() {
    let cluster = Setup::new().lay_out(1);
    cluster[0].configure(|text| format!("{text}\ndefault_user = admin\n"));
    let check = cluster[0].server_command().arg("--check").output().unwrap();
    assert_eq!(check.status.code(), Some(78), "{check:?}");
    assert!(String::from_utf8_lossy(&check.stderr).contains("set default_pass"), "{check:?}");
}

#[test]
fn commands_take_the_name_from_the_env_file_and_a_new_node_names_the_data_beside_it() {
    let mut cluster = Setup::new().lay_out(1);
    let node = &mut cluster[0];
    let other = node.data_dir().join("other@old-container");
    fs::create_dir_all(&other).unwrap();
    fs::write(other.join("node.json"), "").unwrap();
    node.start();
    node.wait_ready(LIMIT);
    assert!(node.log().lines().any(|line| line.contains("starting empty") && line.contains("other@old-container")));

    let script = node.log_path().with_file_name("rabbitmq-env.conf");
    fs::write(&script, format!("NODENAME={}\n", node.name())).unwrap();
    let ping = node.command().env("RABBITMQ_CONF_ENV_FILE", &script).args(["ctl", "ping"]).output().unwrap();
    assert!(ping.status.success(), "{ping:?}");
}
