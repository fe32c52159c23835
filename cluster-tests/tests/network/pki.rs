//! Certificates made with `openssl`, as operators make them.

use std::fs;
use std::process::{Command, Output};

use tempfile::TempDir;

use super::assert_exit;

pub const LOCALHOST: &str = "subjectAltName=DNS:localhost,IP:127.0.0.1";
const NEW_KEY: &str = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes";

/// A directory with `NAME.pem` and `NAME.key` for each certificate.
pub struct Pki(TempDir);

impl Pki {
    /// The roots `ca` and `other-ca`; `server`, `client` and `expired` from the first, and `untrusted` from the second.
    pub fn new() -> Pki {
        let pki = Pki(tempfile::tempdir().unwrap());
        for name in ["ca", "other-ca"] {
            let request = format!("req -x509 {NEW_KEY} -keyout {name}.key -out {name}.pem -subj /CN={name} -days 999");
            // Python's default context refuses a root without a key usage.
            pki.openssl(&format!("{request} -addext keyUsage=keyCertSign,cRLSign"));
        }
        pki.issue("server", "ca", 90, LOCALHOST);
        pki.issue("client", "ca", 90, "subjectAltName=DNS:first,email:app@example.com,DNS:second");
        pki.issue("expired", "ca", -1, LOCALHOST);
        pki.issue("untrusted", "other-ca", 90, LOCALHOST);
        pki
    }

    /// Issues a certificate whose subject is `CN=name,O=Shop\,Inc`.
    pub fn issue(&self, name: &str, issuer: &str, days: i32, extensions: &str) {
        fs::write(self.path("extensions"), extensions).unwrap();
        self.openssl(&format!("req {NEW_KEY} -keyout {name}.key -out request -subj /O=Shop,Inc/CN={name}"));
        let signer = format!("-CA {issuer}.pem -CAkey {issuer}.key -CAcreateserial");
        self.openssl(&format!("x509 -req -in request {signer} -days {days} -extfile extensions -out {name}.pem"));
    }

    /// Revokes a certificate of `ca`, and writes the list to `crl.pem`.
    pub fn revoke(&self, name: &str) {
        fs::write(self.path("ca.cnf"), "[ca]\ndatabase=index\ncrlnumber=number\ndefault_md=sha256\n").unwrap();
        fs::write(self.path("index"), "").unwrap();
        fs::write(self.path("number"), "01\n").unwrap();
        let ca = "ca -config ca.cnf -name ca -cert ca.pem -keyfile ca.key";
        self.openssl(&format!("{ca} -revoke {name}.pem"));
        self.openssl(&format!("{ca} -gencrl -crldays 9 -out crl.pem"));
    }

    pub fn path(&self, file: &str) -> String {
        self.0.path().join(file).display().to_string()
    }

    /// Writes the concatenation of `parts` to `file`.
    pub fn join(&self, file: &str, parts: &[&str]) {
        let content: Vec<u8> = parts.iter().flat_map(|part| fs::read(self.path(part)).unwrap()).collect();
        fs::write(self.path(file), content).unwrap();
    }

    /// Option names and paths for using a certificate and trusting `ca`.
    pub fn files(&self, name: &str) -> [(&'static str, String); 3] {
        let own = self.path(name);
        [("cacertfile", self.path("ca.pem")), ("certfile", format!("{own}.pem")), ("keyfile", format!("{own}.key"))]
    }

    /// The same as configuration lines.
    pub fn options(&self, prefix: &str, name: &str) -> String {
        self.files(name).map(|(key, path)| format!("{prefix}.{key} = {path}\n")).concat()
    }

    pub fn openssl(&self, arguments: &str) {
        assert_exit(&self.command(arguments).output().unwrap(), 0, "");
    }

    /// Sends an unsupported protocol header. A node that accepts the TLS client replies `AMQP...` and closes.
    pub fn s_client(&self, port: u16, arguments: &str) -> Output {
        fs::write(self.path("input"), "unknown!").unwrap();
        let connect = format!("s_client -connect 127.0.0.1:{port} -CAfile ca.pem -verify_return_error -brief -ign_eof");
        self.command(&format!("{connect} {arguments}"))
            .stdin(fs::File::open(self.path("input")).unwrap())
            .output()
            .unwrap()
    }

    fn command(&self, arguments: &str) -> Command {
        let mut command = Command::new("openssl");
        command.args(arguments.split_whitespace()).current_dir(&self.0);
        command
    }
}
