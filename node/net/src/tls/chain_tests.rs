//! Generated chains get the verdict that `openssl verify` gives them.

use std::fs;
use std::path::PathBuf;
use std::process::{Command, Output};
use std::time::Duration;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, UnixTime};

use super::files::Material;
use super::{TlsOptions, verifier};

const CA: &str = "basicConstraints=critical,CA:TRUE";
/// Chains are verified two days from now, when a certificate that was issued for one day has expired.
const LATER_S: u64 = 2 * 86_400;

struct Pki(tempfile::TempDir);

impl Pki {
    fn new() -> Self {
        let pki = Pki(tempfile::tempdir().unwrap());
        pki.issue("root", "root", "/CN=root", CA);
        pki
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn openssl(&self, arguments: &str) -> Output {
        Command::new("openssl").args(arguments.split_whitespace()).current_dir(&self.0).output().unwrap()
    }

    fn make(&self, arguments: &str) {
        let output = self.openssl(arguments);
        assert!(output.status.success(), "{arguments}: {output:?}");
    }

    /// More options may follow the subject.
    fn issue(&self, name: &str, issuer: &str, subject: &str, extensions: &str) {
        let config = format!("[req]\ndistinguished_name=shop\nx509_extensions=x\n[shop]\nO=Shop\n[x]\n{extensions}\n");
        fs::write(self.path("config"), config).unwrap();
        let signer = if name == issuer { String::new() } else { format!("-CA {issuer} -CAkey {issuer}.key") };
        let key = format!("-newkey ed25519 -nodes -keyout {name}.key");
        self.make(&format!("req -x509 -config config {key} -out {name} {signer} -subj {subject}"));
    }

    fn list(&self, name: &str, issuer: &str, revoked: &str, options: &str) {
        let config = "[ca]\ndatabase=index\ndefault_md=default\ncrl_extensions=x\n[x]\nauthorityKeyIdentifier=keyid\n";
        fs::write(self.path("config"), config).unwrap();
        fs::write(self.path("index"), "").unwrap();
        let ca = format!("ca -config config -name ca -cert {issuer} -keyfile {issuer}.key");
        revoked.split_whitespace().for_each(|certificate| self.make(&format!("{ca} -revoke {certificate}")));
        self.make(&format!("{ca} -gencrl -crldays 9 -out {name} {options}"));
    }

    fn join(&self, name: &str, parts: &str) -> PathBuf {
        let content: Vec<u8> = parts.split_whitespace().flat_map(|part| fs::read(self.path(part)).unwrap()).collect();
        fs::write(self.path(name), content).unwrap();
        self.path(name)
    }

    /// Each argument is a list of files. `more` are options for OpenSSL.
    #[track_caller]
    fn assert_verdict(&self, expected: bool, [trusted, sent, lists]: [&str; 3], more: &str) {
        let mut options = TlsOptions::default();
        options.verify_peer = Some(true);
        options.cacertfile = Some(self.join("trusted", trusted));
        options.crlfile = (!lists.is_empty()).then(|| self.join("lists", lists));
        let chain = fs::read(self.join("sent", sent)).unwrap();
        let chain: Vec<_> = CertificateDer::pem_slice_iter(&chain).map(Result::unwrap).collect();
        let time = UnixTime::now().as_secs() + LATER_S;

        let verifier = verifier::of_clients(&options, &Material::load(&options).unwrap()).unwrap();
        let ours =
            verifier.verify_client_cert(&chain[0], &chain[1..], UnixTime::since_unix_epoch(Duration::from_secs(time)));
        let files = "-trusted trusted -untrusted sent";
        let theirs = self.openssl(&format!("verify -purpose sslclient -attime {time} {files} {more} sent"));
        let verdicts = (ours.is_ok(), theirs.status.success());
        assert_eq!(verdicts, (expected, expected), "{trusted} | {sent} | {lists}: {ours:?} {theirs:?}");
    }

    /// It makes no difference whether the intermediates above `leaf` are sent, are in `cacertfile`, or both.
    #[track_caller]
    fn assert_anywhere(&self, expected: bool, intermediates: &str, lists: &str) {
        let more = if lists.is_empty() { "" } else { "-crl_check_all -CRLfile lists" };
        for (listed, sent) in [("", intermediates), (intermediates, ""), (intermediates, intermediates)] {
            self.assert_verdict(expected, [&format!("root {listed}"), &format!("leaf {sent}"), lists], more);
        }
    }
}

#[test]
fn an_intermediate_is_checked_wherever_it_comes_from() {
    let pki = Pki::new();
    for (options, extensions, expected) in [
        ("", CA.to_owned(), true),
        ("-days 1", CA.to_owned(), false),
        ("", "basicConstraints=CA:FALSE".to_owned(), false),
        ("", format!("{CA},pathlen:0"), false),
        ("", format!("{CA},pathlen:1"), true),
        ("", format!("{CA}\nkeyUsage=digitalSignature"), false),
        ("", format!("{CA}\nextendedKeyUsage=serverAuth"), false),
        ("", format!("{CA}\n1.2.3.4=critical,ASN1:NULL"), false),
        ("", format!("{CA}\nnameConstraints=permitted;dirName:shop"), false),
        ("", format!("{CA}\npolicyConstraints=critical,inhibitPolicyMapping:0\ninhibitAnyPolicy=critical,0"), true),
        ("", format!("{CA}\npolicyMappings=critical,1.2.3.4:1.2.3.5"), true),
    ] {
        println!("{options} {extensions}");
        pki.issue("upper", "root", &format!("/CN=upper {options}"), &extensions);
        pki.issue("lower", "upper", "/CN=lower", CA);
        pki.issue("leaf", "lower", "/O=Shop/CN=app", "");
        pki.assert_anywhere(expected, "lower upper", "");
    }
    pki.assert_verdict(true, ["lower", "leaf", ""], "-partial_chain");
    pki.assert_verdict(false, ["root", "leaf", ""], "");
}

#[test]
fn an_anchor_is_held_to_its_own_constraints() {
    let pki = Pki::new();
    for (extensions, expected) in [
        (format!("{CA},pathlen:1\nextendedKeyUsage=clientAuth"), true),
        ("keyUsage=keyCertSign".to_owned(), true),
        ("basicConstraints=CA:FALSE".to_owned(), false),
        ("subjectAltName=DNS:device.test".to_owned(), false),
        (format!("{CA},pathlen:0"), false),
        (format!("{CA}\nkeyUsage=digitalSignature"), false),
        (format!("{CA}\nextendedKeyUsage=serverAuth"), false),
    ] {
        println!("{extensions}");
        pki.issue("root", "root", "/CN=root", &extensions);
        pki.issue("sub", "root", "/CN=sub", CA);
        pki.issue("leaf", "sub", "/CN=app", "");
        pki.assert_anywhere(expected, "sub", "");
    }
}

#[test]
fn a_listed_device_vouches_only_for_itself() {
    let pki = Pki::new();
    pki.issue("device", "device", "/CN=device", "basicConstraints=CA:FALSE");
    pki.assert_verdict(true, ["root device", "device", ""], "");
    for subject in ["/CN=admin", "/CN=device"] {
        pki.issue("leaf", "device", subject, "subjectAltName=DNS:admin.test");
        pki.assert_verdict(false, ["root device", "leaf", ""], "");
    }
}

#[test]
fn a_list_from_the_future_lifts_no_revocation() {
    let pki = Pki::new();
    pki.issue("revoked", "root", "/CN=revoked", "");
    pki.issue("valid", "root", "/CN=valid", "");
    pki.list("current", "root", "revoked", "");
    pki.list("future", "root", "", "-crl_lastupdate 21000101000000Z -crl_nextupdate 21010101000000Z");
    for (leaf, expected) in [("revoked", false), ("valid", true)] {
        pki.assert_verdict(expected, ["root", leaf, "future current"], "-crl_check -CRLfile lists");
    }
}

#[test]
fn every_link_can_be_revoked() {
    let pki = Pki::new();
    pki.issue("sub", "root", "/CN=sub", CA);
    pki.issue("leaf", "sub", "/CN=app", "");
    for (issuer, issued) in [("root", "sub"), ("sub", "leaf")] {
        pki.list(&format!("of-{issuer}"), issuer, "", "-crl_lastupdate 20200101000000Z");
        pki.list(&format!("no-{issued}"), issuer, issued, "");
    }

    pki.assert_anywhere(true, "sub", "of-root of-sub");
    for lists in ["no-sub of-sub", "of-root no-leaf", "of-root", "of-root of-sub no-leaf"] {
        pki.assert_anywhere(false, "sub", lists);
    }
    // Only an intermediate in `cacertfile` can do without its issuer's list.
    pki.assert_verdict(true, ["root sub", "leaf", "of-sub"], "-crl_check -CRLfile lists");
    pki.assert_verdict(false, ["root", "leaf sub", "of-sub"], "-crl_check_all -CRLfile lists");
}

#[test]
fn each_key_of_a_renewed_authority_has_its_own_list() {
    let pki = Pki::new();
    pki.issue("renewed", "renewed", "/CN=root", CA);
    for (name, issuer) in [("old", "root"), ("new", "renewed"), ("revoked", "renewed")] {
        pki.issue(name, issuer, "/CN=app", "basicConstraints=CA:FALSE");
    }
    pki.list("first", "root", "", "");
    pki.list("second", "renewed", "revoked", "");

    for lists in ["first second", "second first", "first"] {
        for (leaf, expected) in [("old", true), ("new", lists != "first"), ("revoked", false)] {
            pki.assert_verdict(expected, ["root renewed", leaf, lists], "-crl_check_all -CRLfile lists");
        }
    }
}

#[test]
fn names_of_each_form_are_held_to_their_constraints() {
    let pki = Pki::new();
    for (base, subject, alternative, is_within) in [
        ("dirName:shop", "/O=SHOP/CN=app", "DNS:a.test", true),
        ("dirName:shop", "/O=Shops/CN=app", "DNS:a.test", false),
        ("dirName:shop", "/CN=app/O=Shop", "DNS:a.test", false),
        ("email:shop.test", "/CN=app", "email:a@Shop.test", true),
        ("email:shop.test", "/CN=app/emailAddress=a@eu.shop.test", "DNS:a.test", false),
        ("email:.shop.test", "/CN=app", "email:a@eu.shop.test", true),
        ("email:a@shop.test", "/CN=app", "email:b@shop.test", false),
        ("URI:shop.test", "/CN=app", "URI:spiffe://shop.test:1/app", true),
        ("URI:.shop.test", "/CN=app", "URI:spiffe://bank.test/a.shop.test", false),
        ("DNS:shop.test,permitted;email:shop.test", "/CN=app", "DNS:a.shop.test", true),
        ("DNS:shop.test,permitted;email:shop.test", "/CN=app", "DNS:bank.test", false),
    ] {
        for (rule, expected) in [("permitted", is_within), ("excluded", !is_within)] {
            println!("{rule} {base}: {subject} {alternative}");
            pki.issue("sub", "root", "/CN=sub", &format!("{CA}\nnameConstraints=critical,{rule};{base}"));
            pki.issue("leaf", "sub", subject, &format!("subjectAltName={alternative}"));
            pki.assert_verdict(expected, ["root", "leaf sub", ""], "");
            pki.assert_verdict(expected, ["sub", "leaf", ""], "-partial_chain");
        }
    }
}

#[test]
fn only_the_own_chain_and_the_authorities_of_peers_are_in_use() {
    let pki = Pki::new();
    pki.issue("sub", "root", "/CN=sub", CA);
    pki.issue("server", "sub", "/CN=server", "");
    for (name, options) in [("unused", "-days 1"), ("clients", ""), ("lapsed", "-days 1")] {
        pki.issue(name, name, &format!("/CN={name} {options}"), CA);
    }
    let mut options = TlsOptions::default();
    options.certfile = Some(pki.path("server"));
    options.keyfile = Some(pki.path("server.key"));
    let bundle = "unused clients lapsed sub root";
    options.cacertfile = Some(pki.join("bundle", bundle));
    let in_use = || {
        let files = super::in_use::select(&Material::load(&options).unwrap());
        Vec::from_iter(files.iter().flat_map(|file| &file.certificates).map(|certificate| certificate.subject()))
    };
    assert_eq!(in_use(), ["CN=server", "CN=sub", "CN=root"]);

    for (issuer, is_admitted) in [("clients", true), ("lapsed", false)] {
        pki.issue("leaf", issuer, "/CN=leaf", "");
        pki.assert_verdict(is_admitted, [bundle, "leaf", ""], "");
    }
    assert_eq!(in_use(), ["CN=server", "CN=clients", "CN=lapsed", "CN=sub", "CN=root"]);
}
