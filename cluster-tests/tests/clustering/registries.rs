//! Peer discovery through real Consul and etcd servers, which `setup.sh registries` installs.

use std::fs::File;
use std::net::TcpStream;
use std::process::{Child, Command};
use std::time::Duration;

use serde_json::json;
use tempfile::TempDir;
use warren_cluster_tests::{Cluster, Node, PortBlock, Setup, Stop, wait_for};

use crate::network::pki::{LOCALHOST, Pki};

const LIMIT: Duration = Duration::from_secs(120);

/// A registry that starts without data, and is killed when it is dropped.
struct Server(Child, TempDir);

impl Server {
    fn start(command: &mut Command, port: u16) -> Server {
        let directory = tempfile::tempdir().unwrap();
        let log = File::create(directory.path().join("log")).unwrap();
        let child = command.current_dir(&directory).stdout(log.try_clone().unwrap()).stderr(log).spawn();
        let child = child.expect("`make setup` installs the registries");
        let mut server = Server(child, directory);
        wait_for("the registry", LIMIT, || {
            assert!(
                server.0.try_wait().unwrap().is_none(),
                "{:?}",
                std::fs::read_to_string(server.1.path().join("log"))
            );
            TcpStream::connect(("127.0.0.1", port)).ok()
        });
        server
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn enable_authentication(etcd_url: &str) {
    for step in ["user add root:letmein", "auth enable"] {
        let options = ["--endpoints", etcd_url, "--dial-timeout=60s", "--command-timeout=60s"];
        let output = Command::new("etcdctl").args(options).args(step.split(' ')).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }
}

fn await_registered(node: &Node, count: usize) {
    wait_for("the registry's list", LIMIT, || {
        let found = node.command().args(["diagnostics", "-q", "-n", node.name(), "discover_peers"]).output().unwrap();
        (String::from_utf8_lossy(&found.stdout).matches("@localhost").count() == count).then_some(())
    });
}

fn start_until_logged(node: &mut Node, line: &str) {
    let before = node.log().matches(line).count();
    node.start();
    wait_for(line, LIMIT, || (node.log().matches(line).count() > before).then_some(()));
}

/// Checks that all nodes have joined a cluster with the same id, at each of their starts.
fn assert_one_cluster(cluster: &Cluster) {
    let established = regex::Regex::new(r"cluster membership established.*?([0-9a-f]{16})").unwrap();
    let logs: String = (0..5).map(|index| cluster[index].log()).collect();
    let ids: Vec<String> = established.captures_iter(&logs).map(|line| line[1].to_owned()).collect();
    assert!(ids.len() >= 5 && ids.iter().all(|id| *id == ids[0]), "{ids:?}");
}

fn one_cluster_forms_and_no_second(lines: &str, start_registry: impl Fn() -> Server) {
    let setup = Setup::new().line(lines).line("cluster_formation.target_cluster_size_hint = 5");
    let mut cluster = setup.line("cluster_formation.discovery_retry_limit = 0").lay_out(5);
    let (status, output) = cluster[0].refused_start(LIMIT);
    assert_eq!(status, Some(75), "{output}");

    let registry = start_registry();
    (0..5).for_each(|index| cluster[index].configure(|text| text.replace("retry_limit = 0", "retry_limit = 120")));
    cluster.start_all();
    assert_one_cluster(&cluster);

    // A member starts without the registry, and the members restore one that has lost everything.
    drop(registry);
    cluster[1].stop(Stop::Kill);
    cluster[1].start();
    cluster[1].wait_ready(LIMIT);
    let registry = start_registry();
    await_registered(&cluster[0], 5);

    // While every member is down, a node without data waits for them.
    for index in (1..5).rev() {
        cluster[index].stop(Stop::Terminate);
    }
    await_registered(&cluster[0], 1);
    cluster[0].stop(Stop::Terminate);
    cluster[0].wipe();
    start_until_logged(&mut cluster[0], "waiting for the registered cluster");

    // It also waits if the registry has lost its data meanwhile, and so knows of no cluster.
    cluster[0].stop(Stop::Kill);
    drop(registry);
    let _registry = start_registry();
    start_until_logged(&mut cluster[0], "a new cluster needs more of its nodes to run at once; start them together");
    assert!(cluster[0].log().contains("waiting for more nodes to register"));

    (1..5).for_each(|index| cluster[index].start());
    cluster.wait_ready();
    assert_one_cluster(&cluster);
}

/// Resets the only node, and waits until it has formed a new cluster.
fn reset_only_node(node: &mut Node) {
    node.ctl_ok(&["add_vhost", "old"]);
    for command in ["stop_app", "reset", "start_app"] {
        node.ctl_ok(&[command]);
    }
    node.wait_ready(LIMIT);
    assert_eq!(node.ctl_ok(&["-s", "list_vhosts", "name"]).trim(), "/");
}

#[test]
fn consul_lets_the_only_node_form_a_new_cluster_after_a_reset() {
    let ports = PortBlock::new();
    let port = ports.amqp(0);
    let agent = format!(
        "disable_update_check = true
        ports {{ http = {port} server = {} serf_lan = {} dns = -1 grpc = -1 serf_wan = -1 }}",
        ports.amqp(1),
        ports.amqp(2),
    );
    let arguments = ["agent", "-dev", "-node=agent", "-bind=127.0.0.1", "-hcl", &agent];
    let _consul = Server::start(Command::new("consul").args(arguments), port);

    let setup = Setup::new().line("cluster_formation.peer_discovery_backend = consul");
    let setup = setup.line("cluster_formation.target_cluster_size_hint = 1");
    let mut cluster = setup.line(&format!("cluster_formation.consul.port = {port}")).start(1);
    reset_only_node(&mut cluster[0]);
}

#[test]
fn five_nodes_form_one_cluster_through_consul_with_tls_and_a_token() {
    let pki = Pki::new();
    let ports = PortBlock::new();
    let port = ports.amqp(0);
    let agent = format!(
        r#"disable_update_check = true
        ports {{ https = {port} server = {} serf_lan = {} http = -1 dns = -1 grpc = -1 serf_wan = -1 }}
        acl {{ enabled = true default_policy = "deny" tokens {{ master = "letmein" agent = "letmein" }} }}
        cert_file = "{}" key_file = "{}""#,
        ports.amqp(1),
        ports.amqp(2),
        pki.path("server.pem"),
        pki.path("server.key"),
    );
    let lines = format!(
        "cluster_formation.peer_discovery_backend = rabbit_peer_discovery_consul
        cluster_formation.consul.port = {port}
        cluster_formation.consul.acl_token = letmein
        cluster_formation.consul.cluster_name = shop
        cluster_formation.consul.svc_addr_nic = lo
        cluster_formation.consul.deregister_after = 90
        cluster_formation.consul.ssl_options.cacertfile = {}",
        pki.path("ca.pem")
    );

    let arguments = ["agent", "-dev", "-node=agent", "-bind=127.0.0.1", "-hcl", &agent];
    one_cluster_forms_and_no_second(&lines, || Server::start(Command::new("consul").args(arguments), port));
}

#[test]
fn five_nodes_form_one_cluster_through_etcd_with_a_password_and_a_dead_endpoint() {
    let ports = PortBlock::new();
    let port = ports.amqp(0);
    let lines = format!(
        "cluster_formation.peer_discovery_backend = etcd
        cluster_formation.etcd.endpoints.1 = 127.0.0.1:{}
        cluster_formation.etcd.endpoints.2 = 127.0.0.1:{port}
        cluster_formation.etcd.username = root
        cluster_formation.etcd.password = letmein",
        ports.amqp(1)
    );

    let clients = format!("http://127.0.0.1:{port}");
    let peers = format!("http://127.0.0.1:{}", ports.peer(0));
    one_cluster_forms_and_no_second(&lines, || {
        let mut etcd = Command::new("etcd");
        etcd.args(["--bcrypt-cost=4", "--listen-client-urls", &clients, "--advertise-client-urls", &clients]);
        let server = Server::start(etcd.args(["--listen-peer-urls", &peers]), port);
        enable_authentication(&clients);
        server
    });
}

#[test]
fn etcd_takes_a_user_name_before_and_after_its_authentication_is_enabled() {
    let ports = PortBlock::new();
    let port = ports.amqp(0);
    let clients = format!("http://127.0.0.1:{port}");
    let peers = format!("http://127.0.0.1:{}", ports.peer(0));
    let mut etcd = Command::new("etcd");
    etcd.args(["--bcrypt-cost=4", "--listen-client-urls", &clients, "--advertise-client-urls", &clients]);
    let _etcd = Server::start(etcd.args(["--listen-peer-urls", &peers]), port);

    let cluster = Setup::new()
        .line("cluster_formation.peer_discovery_backend = etcd")
        .line("cluster_formation.target_cluster_size_hint = 1")
        .line(&format!("cluster_formation.etcd.endpoints.1 = 127.0.0.1:{port}"))
        .line("cluster_formation.etcd.username = root\ncluster_formation.etcd.password = letmein")
        .start(1);
    await_registered(&cluster[0], 1);

    enable_authentication(&clients);
    await_registered(&cluster[0], 1);
}

/// None of this works through etcd's JSON gateway: a file turns it off, it presents the server's certificate as a client,
/// and it refuses clients that have a common name.
#[test]
fn etcd_takes_client_certificates_and_gets_its_founder_key_back_when_it_is_rebuilt() {
    let pki = Pki::new();
    pki.issue("etcd", "ca", 90, &format!("{LOCALHOST}\nextendedKeyUsage=serverAuth"));
    pki.issue("root", "ca", 90, "extendedKeyUsage=clientAuth");
    let ports = PortBlock::new();
    let port = ports.amqp(0);
    let url = format!("https://127.0.0.1:{port}");
    let [ca, certificate, key] = pki.files("etcd").map(|(_, path)| path);
    let file = json!({
        "listen-client-urls": url,
        "advertise-client-urls": url,
        "listen-peer-urls": format!("http://127.0.0.1:{}", ports.peer(0)),
        "bcrypt-cost": 4,
        "client-transport-security":
            {"client-cert-auth": true, "trusted-ca-file": ca, "cert-file": certificate, "key-file": key},
    });
    std::fs::write(pki.path("etcd.yaml"), file.to_string()).unwrap();

    // It logs in by its certificate, which adds nothing to etcd's log.
    let etcdctl = |command: &str| {
        let [ca, certificate, key] = pki.files("root").map(|(_, path)| path);
        let mut etcdctl = Command::new("etcdctl");
        etcdctl.args(["--endpoints", &url, "--dial-timeout=60s", "--command-timeout=60s"]);
        etcdctl.args(["--cacert", &ca, "--cert", &certificate, "--key", &key]);
        let output = etcdctl.args(command.split(' ')).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    let start_etcd = || {
        let server = Server::start(Command::new("etcd").args(["--config-file", &pki.path("etcd.yaml")]), port);
        etcdctl("user add root:letmein");
        etcdctl("auth enable");
        server
    };
    let founder = || etcdctl("get --print-value-only /rabbitmq/discovery/rabbitmq/clusters/default/founder");

    // A token holds the index of its login. These writes put that beyond the end of a new etcd's log.
    let etcd = start_etcd();
    for _ in 0..10 {
        etcdctl("put other value");
    }
    let certificate = |name: &str| pki.options("cluster_formation.etcd.ssl_options", name);
    let password = "cluster_formation.etcd.username = root\ncluster_formation.etcd.password = letmein\n";
    let mut cluster = Setup::new()
        .line("cluster_formation.peer_discovery_backend = etcd")
        .line("cluster_formation.target_cluster_size_hint = 1")
        .line(&format!("cluster_formation.etcd.endpoints.1 = 127.0.0.1:{port}"))
        .lay_out(2);
    cluster[0].configure(|text| text + &certificate("client") + password);
    cluster[1].configure(|text| text + &certificate("root"));
    cluster.restart(0);
    let first = founder();
    assert!(first.starts_with(cluster[0].name()), "{first}");

    drop(etcd);
    let _etcd = start_etcd();
    wait_for("the member to restore the founder key", LIMIT, || (founder() == first).then_some(()));

    // The second node has only its common name.
    cluster.restart(1);
    cluster[1].ctl_ok(&["await_online_nodes", "2"]);

    // The last member ends the cluster, although the key has another node's name.
    cluster[0].ctl_ok(&["stop_app"]);
    cluster[0].ctl_ok(&["reset"]);
    wait_for("the last member to save that it is alone", LIMIT, || {
        let contacts = std::fs::read_to_string(cluster[1].database("contacts.json")).ok()?;
        (!contacts.contains(cluster[0].name())).then_some(())
    });
    reset_only_node(&mut cluster[1]);
    assert!(founder().starts_with(cluster[1].name()));
}
