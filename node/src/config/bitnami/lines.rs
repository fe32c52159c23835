//! Turns Bitnami's variables into the `key = value` lines that say the same, so that values are checked in one place.

use super::Bitnami;
use crate::config::problem::Findings;
use crate::config::syntax::Assignment;
use crate::config::{Origin, Problem};

/// The beginnings of keys, and in capitals the variables, that outrank a line. Its own key always does.
type Rivals = &'static [&'static str];

const MANAGEMENT: Rivals = &["management.listener", "management.ssl"];
const DEFINITIONS: Rivals = &["management.load_definitions", "definitions.local.path"];

/// Variables whose value is that of a key.
const PLAIN: &[(&str, &str, Rivals)] = &[
    ("CLUSTER_PARTITION_HANDLING", "cluster_partition_handling", &[]),
    ("DISK_FREE_ABSOLUTE_LIMIT", "disk_free_limit.absolute", &["disk_free_limit"]),
    ("DISK_FREE_RELATIVE_LIMIT", "disk_free_limit.relative", &["disk_free_limit"]),
    ("NODE_PORT_NUMBER", "listeners.tcp.default", &["listeners.tcp", "NODE_IP_ADDRESS", "NODE_PORT"]),
];

impl Bitnami<'_> {
    /// Puts the lines before those of the files. Returns whether they give the default user's password.
    pub(in crate::config) fn add_lines(&self, own: &mut Vec<Assignment>, findings: &mut Findings) -> bool {
        if self.volume.is_none() {
            return false;
        }

        let mut lines = Lines { bitnami: self, own, added: Vec::new(), findings };
        for &(name, key, rivals) in PLAIN {
            lines.copy(name, key, rivals);
        }
        self.replaces_default_vhost.set(lines.copy("VHOST", "default_vhost", &["DEFAULT_VHOST"]));
        if self.has_defaults() {
            lines.copy("NODE_DEFAULT_QUEUE_TYPE", "default_queue_type", &[]);
        }
        lines.definitions();
        let has_user = lines.user();
        lines.listeners();
        lines.memory();
        lines.ldap();

        let mut all = lines.added;
        all.append(own);
        *own = all;
        has_user
    }
}

struct Lines<'a> {
    bitnami: &'a Bitnami<'a>,
    /// The lines of the files.
    own: &'a [Assignment],
    added: Vec<Assignment>,
    findings: &'a mut Findings,
}

impl Lines<'_> {
    /// The name and value of the variable or line that outranks `key`.
    fn rival(&self, key: &str, rivals: Rivals) -> Option<(String, String)> {
        let variable = |name: &&str| Some(((*name).to_owned(), self.bitnami.environment.value(name)?));
        let outranks = |name: String| name == key || rivals.iter().any(|rival| name.starts_with(rival));
        let line = self.own.iter().rfind(|line| outranks(line.name()));
        rivals.iter().find_map(variable).or_else(|| line.map(|line| (line.name(), line.value.clone())))
    }

    fn push(&mut self, key: &str, value: &str, origin: &Origin) {
        let key = key.split('.').map(str::to_owned).collect();
        self.added.push(Assignment { key, value: value.to_owned(), origin: origin.clone() });
    }

    /// Adds a line and returns true, unless it is outranked.
    fn add(&mut self, key: &str, value: &str, origin: &Origin, rivals: Rivals) -> bool {
        let Some((rival, rival_value)) = self.rival(key, rivals) else {
            self.push(key, value, origin);
            return true;
        };
        if rival_value != value {
            self.findings.warnings.push(Problem::new(origin.clone(), format!("has no effect, since {rival} is set")));
        }
        false
    }

    fn copy(&mut self, name: &str, key: &str, rivals: Rivals) -> bool {
        self.bitnami.take(name).is_some_and(|(value, origin)| self.add(key, &value, &origin, rivals))
    }

    fn has(&self, key: &str) -> bool {
        self.own.iter().chain(&self.added).any(|line| line.name() == key)
    }

    fn definitions(&mut self) {
        let Some((true, origin)) = self.bitnami.switch("LOAD_DEFINITIONS", self.findings) else { return };
        let (path, origin) =
            self.bitnami.take("DEFINITIONS_FILE").unwrap_or(("/app/load_definition.json".to_owned(), origin));
        self.add("load_definitions", &path, &origin, DEFINITIONS);
    }

    fn user(&mut self) -> bool {
        // Leave the password variable to the application only if no default user or password is configured. A
        // `default_user` would otherwise have no password, which stops a first boot.
        let is_application = self.bitnami.has_application_login()
            && self.rival("default_user", &["DEFAULT_USER"]).is_none()
            && self.rival("default_pass", &["DEFAULT_PASS"]).is_none();
        if is_application {
            self.bitnami.leaves_password.set(true);
            // Release 0.5.0 created `user` in this case. Apply `MANAGEMENT_ALLOW_WEB_ACCESS` to that name, so that it
            // does not allow remote logins for `guest`.
            self.web_access("user".to_owned());
            return false;
        }

        let has_password = self.copy("PASSWORD", "default_pass", &["DEFAULT_PASS"]);
        let is_named = self.copy("USERNAME", "default_user", &["DEFAULT_USER"]);
        let own_name = self.rival("default_user", &["DEFAULT_USER"]).map(|(_, name)| name);
        let mut name = own_name.or_else(|| Some(self.bitnami.get("USERNAME")?.0));
        let origin = Origin::Environment("RABBITMQ_PASSWORD".to_owned());
        if has_password && name.is_none() {
            self.push("default_user", "user", &origin);
            name = Some("user".to_owned());
        }

        // Report a missing password instead of assuming Bitnami's well-known default. For a named user this stops a
        // first boot, since that user would get the password `guest`.
        let is_settled = has_password
            || self.rival("default_pass", &["DEFAULT_PASS"]).is_some()
            || self.has("load_definitions")
            || self.rival("load_definitions", DEFINITIONS).is_some()
            || self.bitnami.seed().is_some();
        if !is_settled {
            let list = if is_named { &mut self.findings.first_boot } else { &mut self.findings.warnings };
            list.push(Problem::new(origin, "is not set, and Bitnami's default password is not assumed"));
        }

        self.web_access(name.unwrap_or_else(|| "guest".to_owned()));
        has_password
    }

    /// Says whether the user `name` may log in from other hosts.
    fn web_access(&mut self, name: String) {
        if let Some((is_open, origin)) = self.bitnami.switch("MANAGEMENT_ALLOW_WEB_ACCESS", self.findings) {
            // Build the key from its parts, since a user's name may have dots. A file's line for the same user comes
            // later, and so wins.
            let key = vec!["loopback_users".to_owned(), name];
            self.added.push(Assignment { key, value: (!is_open).to_string(), origin });
        }
    }

    fn listeners(&mut self) {
        // Without a certificate the other TLS variables are not read, and so are reported as having no effect.
        let has_certificate = self.bitnami.get("SSL_CERTFILE").is_some();
        if has_certificate {
            self.tls("SSL", "ssl_options");
        }
        if has_certificate || self.has("ssl_options.certfile") {
            self.tls_port("NODE_SSL_PORT_NUMBER", "listeners.ssl.default", has_certificate.then_some("5671"));
        }

        // As in Bitnami's image, the management API has either TLS or none.
        if self.management_tls() {
            self.tls_port("MANAGEMENT_SSL_PORT_NUMBER", "management.ssl.port", Some("15671"));
            self.copy("MANAGEMENT_BIND_IP", "management.ssl.ip", &[]);
        } else {
            self.copy("MANAGEMENT_PORT_NUMBER", "management.tcp.port", MANAGEMENT);
            self.copy("MANAGEMENT_BIND_IP", "management.tcp.ip", MANAGEMENT);
        }
    }

    /// Returns whether the variables put the HTTP API behind TLS.
    fn management_tls(&mut self) -> bool {
        let own = self.bitnami.get("MANAGEMENT_SSL_CERTFILE");
        let has_own = own.is_some();
        // The API falls back to the AMQP certificate only if no file configures its TLS.
        let is_configured = self.rival("management.ssl.certfile", &["management.listener.ssl"]).is_some();
        let shared = self.bitnami.get("SSL_CERTFILE").filter(|_| !is_configured);
        let Some((_, origin)) = own.or(shared) else { return false };

        if !has_own && !self.bitnami.has_defaults() {
            let text =
                "does not protect this node's HTTP API, as it would in Bitnami's image: set RABBITMQ_MANAGEMENT_SSL_*";
            self.findings.warnings.push(Problem::new(origin, text));
            return false;
        }

        self.tls("MANAGEMENT_SSL", "management.ssl");
        if is_configured {
            return true;
        }
        if self.bitnami.has_defaults() {
            self.management_tls_defaults(&origin);
        } else if !self.has("management.ssl.verify") || self.lacks_certificate_rule() {
            let text = "this node's HTTP API needs no client certificate, as it would in Bitnami's image: set \
                        RABBITMQ_MANAGEMENT_SSL_VERIFY and RABBITMQ_MANAGEMENT_SSL_FAIL_IF_NO_PEER_CERT";
            self.findings.warnings.push(Problem::new(origin, text));
        }
        true
    }

    /// The HTTP API shares the files of AMQP, but unlike AMQP it requires client certificates.
    fn management_tls_defaults(&mut self, origin: &Origin) {
        for option in ["cacertfile", "certfile", "keyfile", "password"] {
            let key = format!("management.ssl.{option}");
            if !self.has(&key) {
                self.copy(&format!("SSL_{}", option.to_uppercase()), &key, &[]);
            }
        }

        if !self.has("management.ssl.verify") {
            if self.has("management.ssl.cacertfile") {
                self.push("management.ssl.verify", "verify_peer", origin);
            } else {
                let text = "the HTTP API cannot verify client certificates: set RABBITMQ_SSL_CACERTFILE, or \
                            RABBITMQ_MANAGEMENT_SSL_VERIFY=verify_none";
                self.findings.problems.push(Problem::new(origin.clone(), text));
            }
        }
        if self.lacks_certificate_rule() {
            self.push("management.ssl.fail_if_no_peer_cert", "true", origin);
        }
    }

    /// Whether the HTTP API verifies client certificates, and nothing says what becomes of a client without one.
    fn lacks_certificate_rule(&self) -> bool {
        let verify = self.added.iter().chain(self.own).rfind(|line| line.name() == "management.ssl.verify");
        verify.is_some_and(|line| line.value == "verify_peer") && !self.has("management.ssl.fail_if_no_peer_cert")
    }

    fn tls(&mut self, variables: &str, keys: &str) {
        for option in ["cacertfile", "certfile", "depth", "keyfile", "password", "verify"] {
            self.copy(&format!("{variables}_{}", option.to_uppercase()), &format!("{keys}.{option}"), &[]);
        }
        if let Some((on, origin)) = self.bitnami.switch(&format!("{variables}_FAIL_IF_NO_PEER_CERT"), self.findings) {
            self.add(&format!("{keys}.fail_if_no_peer_cert"), &on.to_string(), &origin, &[]);
        }
    }

    fn tls_port(&mut self, name: &str, key: &str, default: Option<&str>) {
        let rivals: Rivals = if key.starts_with("listeners") { &["listeners.ssl"] } else { &["management.listener"] };
        if !self.copy(name, key, rivals)
            && self.rival(key, rivals).is_none()
            && let Some(port) = default
        {
            self.push(key, port, &Origin::Environment(format!("RABBITMQ_{name}")));
        }
    }

    /// The limit is a size, a fraction or a percentage.
    fn memory(&mut self) {
        let Some((text, origin)) = self.bitnami.take("VM_MEMORY_HIGH_WATERMARK") else { return };
        let (kind, value) = match text.strip_suffix('%').and_then(|percent| percent.parse::<f64>().ok()) {
            Some(percent) => ("relative", (percent / 100.0).to_string()),
            None if text.parse::<f64>().is_ok_and(|number| number <= 1.0) => ("relative", text),
            None => ("absolute", text),
        };
        let rivals = &["vm_memory_high_watermark."];
        self.add(&format!("vm_memory_high_watermark.{kind}"), &value, &origin, rivals);
    }

    fn ldap(&mut self) {
        let Some((true, origin)) = self.bitnami.switch("ENABLE_LDAP", self.findings) else { return };
        if self.add("auth_backends.1", "ldap", &origin, &["auth_backends"]) {
            self.push("auth_backends.2", "internal", &origin);
        }

        if let Some((servers, origin)) = self.bitnami.take("LDAP_SERVERS") {
            let servers = servers.split([',', ';', ' ']).filter(|server| !server.is_empty());
            for (server, number) in servers.zip(1_usize..) {
                self.add(&format!("auth_ldap.servers.{number}"), server, &origin, &["auth_ldap.servers"]);
            }
        }
        self.copy("LDAP_SERVERS_PORT", "auth_ldap.port", &[]);
        self.copy("LDAP_USER_DN_PATTERN", "auth_ldap.user_dn_pattern", &[]);
        match self.bitnami.switch("LDAP_TLS", self.findings) {
            Some((true, origin)) => _ = self.add("auth_ldap.use_ssl", "true", &origin, &["auth_ldap.use_starttls"]),
            Some((false, origin)) => _ = self.add("auth_ldap.use_starttls", "false", &origin, &[]),
            None => {}
        }
    }
}
