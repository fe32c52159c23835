//! The bounds that the simulation cannot fill, because they need other servers or threads.

use warren_cluster_tests::{PortBlock, Program, Setup};

#[test]
fn crowds_wait_for_the_backends_and_for_exports_and_nobody_is_refused() {
    let claim = PortBlock::new();
    let [http_backend, ldap_backend, slapd, mqtt, stomp] = [0, 1, 2, 3, 4].map(|index| claim.amqp(index));
    let paths = ["user", "vhost", "resource", "topic"]
        .map(|path| format!("auth_http.{path}_path = http://127.0.0.1:{http_backend}/{path}\n"));
    let cluster = Setup::new()
        .http()
        .line("auth_backends.1 = internal\nauth_backends.2 = http\nauth_backends.3 = ldap")
        .line(&paths.concat())
        .line("auth_http.request_timeout = 120000\nauth_ldap.timeout = 120000")
        .line(&format!("auth_ldap.servers.1 = 127.0.0.1\nauth_ldap.port = {ldap_backend}"))
        .line("auth_ldap.connection_pool_size = 4\nauth_ldap.user_dn_pattern = cn=${username},ou=people,o=shop")
        .line("auth_ldap.queries.vhost_access = {constant, true}")
        .line(r#"auth_ldap.queries.topic_access = {exists, "${user_dn}"}"#)
        .line(&format!("mqtt.listeners.tcp.1 = 127.0.0.1:{mqtt}\nstomp.listeners.tcp.1 = 127.0.0.1:{stomp}"))
        .line("vm_memory_high_watermark.absolute = 100MB")
        .start(1);
    // The budgets for bursts keep the sizes that they got at boot.
    cluster[0].ctl_ok(&["set_vm_memory_high_watermark", "absolute", "2GB"]);

    Program::python("auth/crowds.py")
        .arg("--ports", cluster.ports())
        .arg("--http", cluster.http_port(0))
        .arg("--mqtt", mqtt)
        .arg("--stomp", stomp)
        .arg("--http-backend", http_backend)
        .arg("--ldap-backend", ldap_backend)
        .arg("--listen", slapd)
        .arg("--ctl", &crate::protocols::amqp10::describe(&cluster[0])["ctl"])
        .pass();
}
