//! Replies that S3 documents, from a scripted server on loopback. The cluster tests use a real store.

use std::assert_matches;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::sync::mpsc;
use std::time::Duration;

use super::*;
use crate::create::create;
use crate::protocol::Operation;
use crate::protocol::answers::{CatalogPart, Done, Drains, Moves, Survey};
use crate::{CreateOptions, Link, Progress, Reply, Request};

/// A reply with this text is sent without reading the request's body.
const EARLY: &str = "Quota";

struct Server {
    /// Both of its endpoints are this server.
    settings: S3Settings,
    requests: mpsc::Receiver<String>,
}

impl Server {
    /// Answers one connection with each of the `replies`.
    fn start(replies: Vec<String>) -> Server {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let endpoint = Some(format!("http://{}", listener.local_addr().unwrap()));
        let (seen, requests) = mpsc::channel();
        std::thread::spawn(move || {
            let mut replies = replies.into_iter();
            for socket in listener.incoming() {
                let mut socket = BufReader::new(socket.unwrap());
                let mut request = String::new();
                while socket.read_line(&mut request).unwrap() > 2 {}
                let reply = match replies.next().unwrap_or_default() {
                    // Tests script every successful reply as a listing. S3 answers a successful write or deletion
                    // without a body, so send an empty one unless the request is a GET.
                    next if next.contains("<ListBucketResult>") && !request.starts_with("GET ") => reply(200, ""),
                    next => next,
                };
                let is_early = reply.contains(EARLY);
                if request.contains("expect: 100-continue") && !is_early {
                    socket.get_mut().write_all(b"HTTP/1.1 100 Continue\r\n\r\n").unwrap();
                }
                let length = request.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
                let length: u64 = length.filter(|_| !is_early).unwrap_or(0);
                socket.by_ref().take(length).read_to_string(&mut request).unwrap();
                seen.send(request).unwrap();
                socket.get_mut().write_all(reply.as_bytes()).unwrap();
            }
        });
        Server { settings: S3Settings { sts_endpoint: endpoint.clone(), endpoint, ..S3Settings::default() }, requests }
    }

    fn open(&self, variables: &[(&str, &str)]) -> Result<Prefix, S3Error> {
        let variable = |name: &str| variables.iter().find(|pair| pair.0 == name).map(|pair| pair.1.to_owned());
        Prefix::new("bucket", "a b/", &self.settings.clone().or_variables(&variable))
    }

    fn store(&self) -> Prefix {
        self.open(&[("AWS_ACCESS_KEY_ID", "key\n"), ("AWS_SECRET_ACCESS_KEY", "secret")]).unwrap()
    }

    fn requests(&self) -> Vec<String> {
        self.requests.try_iter().collect()
    }
}

fn reply(status: u16, body: &str) -> String {
    let headers = "connection: close\r\netag: 1\r\nlocation: /elsewhere\r\nx-amz-bucket-region: eu-west-1";
    format!("HTTP/1.1 {status} X\r\n{headers}\r\ncontent-length: {}\r\n\r\n{body}", body.len())
}

fn error(status: u16, code: &str) -> String {
    reply(status, &format!("<Error><Code>{code}</Code><Message>why</Message><Url>X-Amz-Signature</Url></Error>"))
}

fn listing(content: &str, next: Option<&str>) -> String {
    let body = format!(
        "<ListBucketResult><EncodingType>url</EncodingType><IsTruncated>{}</IsTruncated>{content}\
         <NextContinuationToken>{}</NextContinuationToken></ListBucketResult>",
        next.is_some(),
        next.unwrap_or_default()
    );
    reply(200, &body)
}

#[test]
fn transient_errors_and_broken_replies_are_retried() {
    let server = Server::start(vec![
        error(500, "InternalError"),
        error(503, "SlowDown"),
        error(400, "RequestTimeout"),
        String::new(),
        reply(200, "content").replace("\ncontent-length: 7", "\ncontent-length: 9"),
        reply(200, "whole"),
    ]);
    assert_eq!(server.store().get("page").unwrap().unwrap(), b"whole");
    assert!(server.requests().iter().all(|request| request.starts_with("GET /bucket/a%20b/page HTTP")));
}

#[test]
fn a_hung_request_is_tried_three_times() {
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let url: Url = format!("http://{}", silent.local_addr().unwrap()).parse().unwrap();
    let http = Http::new(None, None, Duration::from_millis(20));
    let mut attempts = 0;
    let outcome = http.retry(S3Error::is_transient, || {
        attempts += 1;
        http.send(super::Request::new(Method::GET, url.clone()))
    });
    assert!(outcome.unwrap_err().to_string().contains("timeout"));
    assert_eq!(attempts, 3);
}

#[test]
fn a_large_object_is_not_read_ahead() {
    let without_length = "HTTP/1.1 200 OK\r\nconnection: close\r\n\r\nlarge".to_owned();
    let server = Server::start(vec![reply(200, "tiny"), reply(200, "large"), without_length]);
    let found = [(); 3].map(|()| server.store().get_up_to("page", 4).unwrap());
    assert_eq!(found, [Some(b"tiny".to_vec()), None, None]);
}

#[test]
fn an_error_names_its_cause_and_never_the_signature() {
    for (answer, cause, attempts) in [
        (error(403, "AccessDenied"), "403 AccessDenied: why", 1),
        (error(404, "NoSuchBucket"), "NoSuchBucket", 1),
        (error(507, "StorageFull"), "is full", 1),
        (error(307, "TemporaryRedirect"), "TemporaryRedirect", 1),
        (error(301, "PermanentRedirect"), "region eu-west-1", 1),
        (reply(502, "<html>X-Amz-Signature"), "Bad Gateway", 8),
        (String::new(), "connection to http://127.0.0.1", 8),
    ] {
        let server = Server::start(vec![answer; 9]);
        let text = server.store().get("page").unwrap_err().to_string();
        assert!(
            text.starts_with("s3://bucket/a b/page: ") && text.contains(cause) && !text.contains("X-Amz"),
            "{text}"
        );
        assert_eq!(server.requests().len(), attempts, "{text}");
    }
}

#[test]
fn a_refusal_that_cuts_an_upload_off_is_heard_and_named() {
    let server = Server::start(vec![error(400, "XMinioAdminBucketQuotaExceeded"); 2]);
    // The body exceeds what the sockets can buffer.
    let error = server.store().put("page", &vec![0; 16 << 20]).unwrap_err();
    assert_matches!(error, Error::Bucket { cause: S3Error::Full { .. }, .. });
    assert!(!error.is_store_unreachable());
    assert_eq!(Vec::from_iter(server.requests().iter().map(|request| request.contains("expect:"))), [false, true]);
}

struct EmptyCluster;

impl Link for EmptyCluster {
    fn call(&self, request: Request) -> Result<Reply, warren_management::Error> {
        Ok(match request.operation {
            Operation::Survey => Reply::new(Survey { has_warren_0_8: true, ..Survey::default() }),
            Operation::Catalog | Operation::Queues => Reply::new(CatalogPart::default()),
            Operation::Moves => Reply::new(Moves::default()),
            Operation::Drains => Reply::new(Drains::default()),
            _ => Reply::new(Done {}),
        })
    }
}

#[test]
fn a_failed_backup_is_deleted_from_a_full_store_but_not_from_a_silent_one() {
    // The first is the answer of a full SeaweedFS.
    for (failure, is_deleted) in [(error(500, "InternalError"), true), (String::new(), false)] {
        let successes = |count: usize| vec![listing("", None); count];
        let server = Server::start([successes(2), vec![failure; 8], successes(6)].concat());
        create(&EmptyCluster, &server.store(), &CreateOptions::default(), &Progress::default()).unwrap_err();

        let last = server.requests().pop().unwrap();
        assert_eq!(last.starts_with("DELETE /bucket/a%20b/run.json "), is_deleted, "{last}");
    }
}

#[test]
fn a_reservation_whose_reply_was_lost_is_told_from_that_of_another() {
    for (stored, is_reserved) in [("mine", true), ("theirs", false)] {
        let conflict = error(409, "ConditionalRequestConflict");
        let server = Server::start(vec![conflict, String::new(), error(412, "PreconditionFailed"), reply(200, stored)]);
        assert_eq!(server.store().put_new("run.json", b"mine").unwrap(), is_reserved);
        assert!(server.requests()[0].contains("if-none-match: *"));
    }
}

#[test]
fn a_store_without_conditional_writes_is_read_before_and_after_a_reservation() {
    let free = |stored: &str| vec![error(404, "NoSuchKey"), reply(200, ""), reply(200, stored)];
    for (later, is_reserved) in [(free("mine"), true), (free("theirs"), false), (vec![reply(200, "theirs")], false)] {
        let server = Server::start([vec![error(501, "NotImplemented")], later].concat());
        assert_eq!(server.store().put_new("run.json", b"mine").unwrap(), is_reserved);
        assert!(server.requests()[1..].iter().all(|request| !request.contains("if-none-match")));
    }
}

#[test]
fn a_listing_follows_its_tokens_through_empty_pages() {
    let full: String =
        (0..1000).map(|n| ["<Contents><Key>a+b/", &n.to_string(), "</Key></Contents>"].concat()).collect();
    let last = ["a%20b/c%2B/", "a+b/../"].map(|key| format!("<CommonPrefixes><Prefix>{key}</Prefix></CommonPrefixes>"));
    let server =
        Server::start(vec![listing(&full, Some("1+/=")), listing("", Some("2")), listing(&last.concat(), None)]);

    let mut all = Listing::default();
    let mut gather = |part: Listing| {
        all.objects.extend(part.objects);
        all.folders.extend(part.folders);
        Ok(())
    };
    server.store().list(&mut gather).unwrap();
    assert_eq!(all.objects.len(), 1000);
    assert_eq!(all.folders, ["c+"]);
    assert!(server.requests()[1].contains("continuation-token=1%2B%2F%3D"));
}

#[test]
fn a_listing_that_cannot_go_on_is_not_taken_for_an_empty_one() {
    for answer in [listing("", Some("")), listing("", Some("same")), reply(200, "<html/>")] {
        let server = Server::start(vec![answer; 2]);
        assert_matches!(server.store().prepare(), Err(Error::Bucket { cause: S3Error::Malformed, .. }));
    }
}

#[test]
fn an_expiring_key_is_renewed_with_the_current_token() {
    let key = |year: u32| {
        let fields = "<AccessKeyId>k</AccessKeyId><SecretAccessKey>s</SecretAccessKey>";
        let expiry = format!("<Expiration>{year}-01-01T00:00:00Z</Expiration>");
        reply(200, &format!("<Credentials>{fields}<SessionToken>t{year}</SessionToken>{expiry}</Credentials>"))
    };
    let server = Server::start(vec![key(2000), reply(204, ""), key(3000), reply(204, ""), reply(204, "")]);
    let file = tempfile::NamedTempFile::new().unwrap();
    let variables = [("AWS_ROLE_ARN", "role"), ("AWS_WEB_IDENTITY_TOKEN_FILE", file.path().to_str().unwrap())];
    let store = server.open(&variables).unwrap();

    for token in ["first\n", "second", "third"] {
        std::fs::write(&file, token).unwrap();
        store.delete("page").unwrap();
    }
    let requests = server.requests();
    assert!(requests[0].ends_with("WebIdentityToken=first") && requests[2].ends_with("WebIdentityToken=second"));
    assert!(requests[4].contains("x-amz-security-token: t3000"));
}

/// The reply of a container's or an instance's service, with a key that lasts for `seconds`.
fn issued(token: &str, seconds: i64) -> String {
    let expiry = jiff::Timestamp::from_second(jiff::Timestamp::now().as_second() + seconds).unwrap().to_string();
    let key = serde_json::json!({"AccessKeyId": "k", "SecretAccessKey": "s", "Token": token, "Expiration": expiry});
    reply(200, &key.to_string())
}

#[test]
fn a_containers_key_is_used_while_it_is_valid_although_its_renewal_fails() {
    let agent = Server::start(vec![issued("old", 280), reply(500, "")]);
    let server = Server::start(vec![reply(204, ""); 3]);
    let file = tempfile::NamedTempFile::new().unwrap();
    let url = format!("{}/v1/credentials", agent.settings.endpoint.as_ref().unwrap());
    let variables = [
        ("AWS_CONTAINER_CREDENTIALS_FULL_URI", url.as_str()),
        ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", file.path().to_str().unwrap()),
    ];
    let store = server.open(&variables).unwrap();

    for token in ["first\n", "second", "third"] {
        std::fs::write(&file, token).unwrap();
        store.delete("page").unwrap();
    }
    let asked = agent.requests();
    assert!(asked[0].starts_with("GET /v1/credentials ") && asked[0].contains("authorization: first\r"));
    assert!(asked[1].contains("authorization: second\r"));
    assert!(server.requests().iter().all(|request| request.contains("x-amz-security-token: old")));
}

#[test]
fn an_expired_key_is_not_used_after_a_failed_renewal() {
    let server = Server::start(vec![issued("old", 0), reply(204, ""), reply(403, "")]);
    let url = server.settings.endpoint.clone().unwrap();
    let store = server.open(&[("AWS_CONTAINER_CREDENTIALS_FULL_URI", url.as_str())]).unwrap();
    store.delete("page").unwrap();
    assert!(store.delete("page").unwrap_err().to_string().contains("at the container's agent"));
}

#[test]
fn a_change_counts_only_if_its_reply_is_empty() {
    let server = Server::start(vec![error(200, "InternalError"), reply(200, "\n"), error(200, "AccessDenied")]);
    server.store().put("page", b"content").unwrap();
    assert!(server.store().delete("page").unwrap_err().to_string().contains("200 AccessDenied: why"));
    assert_eq!(server.requests().len(), 3);

    let server = Server::start(vec![reply(200, "<html>Sign in</html>")]);
    assert_matches!(server.store().put("page", b"content"), Err(Error::Bucket { cause: S3Error::Malformed, .. }));
}

#[test]
fn an_upload_without_an_etag_counts_only_if_it_can_be_read_back() {
    let bare = reply(200, "").replace("etag: 1\r\n", "");
    let server = Server::start(vec![bare.clone(), reply(200, "content"), bare, error(404, "NoSuchKey")]);
    server.store().put("page", b"content").unwrap();
    assert_matches!(server.store().put("page", b"content"), Err(Error::Bucket { cause: S3Error::Unconfirmed, .. }));
}

fn with_agent(server: &Server, agent: &Server) -> Prefix {
    let url = agent.settings.endpoint.as_deref().unwrap();
    server
        .open(&[("AWS_CONTAINER_CREDENTIALS_FULL_URI", url), ("AWS_CONTAINER_AUTHORIZATION_TOKEN", "hunter2")])
        .unwrap()
}

#[test]
fn a_roles_key_that_the_store_calls_expired_is_replaced_once() {
    let agent = Server::start(vec![issued("old", 3600), issued("new", 3600)]);
    let server = Server::start(vec![error(400, "ExpiredToken"), reply(200, "")]);
    let store = with_agent(&server, &agent);
    let Client { identity, http, .. } = &*store.client;
    let old = identity.credentials(http).unwrap();

    store.put("page", b"content").unwrap();
    assert!(server.requests()[1].contains("x-amz-security-token: new"));
    // Another thread was refused with the same key.
    identity.replace(&old, http).unwrap();
    assert_eq!(agent.requests().len(), 2);
}

#[test]
fn a_fixed_key_that_has_expired_fails_at_once() {
    let server = Server::start(vec![error(400, "ExpiredToken"); 2]);
    assert!(server.store().get("page").unwrap_err().to_string().contains("ExpiredToken"));
    assert_eq!(server.requests().len(), 1);
}

#[test]
fn the_reason_of_a_credentials_service_is_shown_without_its_secrets() {
    for (status, body, expected) in [
        (400, r#"{"code": "Denied", "message": "why", "token": "hunter2"}"#, "it answered 400 Denied: why"),
        (200, r#"{"Code": "Denied", "Message": "why", "SecretAccessKey": "hunter2"}"#, "it answered 200 Denied: why"),
        (200, r#"{"Code": "Success", "SecretAccessKey": "hunter2"}"#, "its reply has no key"),
        (403, "hunter2 is no token\n", "it answered 403 Forbidden: [redacted] is no token"),
        (403, "<html>hunter2", "it answered 403 Forbidden: it gave no reason"),
    ] {
        let agent = Server::start(vec![reply(status, body)]);
        let text = with_agent(&Server::start(Vec::new()), &agent).get("page").unwrap_err().to_string();
        assert!(text.ends_with(&format!("at the container's agent: {expected}")), "{text}");
    }
}

#[test]
fn a_containers_token_does_not_leave_the_machine_without_tls() {
    let opened = Server::start(Vec::new()).open(&[("AWS_CONTAINER_CREDENTIALS_FULL_URI", "http://agent.invalid/")]);
    assert!(matches!(opened, Err(S3Error::InvalidContainerUri)));
}

#[test]
fn the_instances_role_is_used_only_if_the_key_says_so() {
    let metadata = Server::start(vec![reply(200, "session"), reply(200, "broker\n"), issued("role", 3600)]);
    let mut server = Server::start(vec![reply(204, ""); 2]);
    let variables = [("AWS_EC2_METADATA_SERVICE_ENDPOINT", metadata.settings.endpoint.as_deref().unwrap())];
    assert!(matches!(server.open(&variables), Err(S3Error::NoCredentials)));
    assert!(metadata.requests().is_empty());

    server.settings.instance_role = true;
    let store = server.open(&variables).unwrap();
    store.delete("first").and_then(|()| store.delete("second")).unwrap();
    let asked = metadata.requests();
    assert_eq!(asked.len(), 3);
    assert!(asked[0].starts_with("PUT /latest/api/token "));
    assert!(asked[2].starts_with("GET /latest/meta-data/iam/security-credentials/broker "));
    assert!(asked[1..].iter().all(|request| request.contains("x-aws-ec2-metadata-token: session")));
    assert!(server.requests()[1].contains("x-amz-security-token: role"));
}

#[test]
fn only_uploads_name_the_kms_key_and_the_signature_covers_it() {
    let mut server = Server::start(vec![reply(200, ""); 2]);
    server.settings.kms_key_id = Some("alias/backups".to_owned());
    server.store().put("page", b"content").and_then(|()| server.store().get("page")).unwrap();

    let requests = server.requests();
    for text in ["encryption: aws:kms", "kms-key-id: alias/backups", "kms-key-id, Signature="] {
        assert!(requests[0].contains(text) && !requests[1].contains(text), "{text}");
    }
}

#[test]
fn the_bucket_is_named_in_the_host_or_in_the_path() {
    use AddressingStyle::{Auto, Path, Virtual};
    for (addressing_style, endpoint, bucket, expected) in [
        (Auto, None, "b", Some("https://b.s3.us-east-1.amazonaws.com/")),
        (Auto, None, "a.b", Some("https://s3.us-east-1.amazonaws.com/a.b/")),
        (Path, None, "b", Some("https://s3.us-east-1.amazonaws.com/b/")),
        (Auto, Some("http://store.invalid:9000/s3"), "b", Some("http://store.invalid:9000/s3/b/")),
        (Virtual, Some("http://store.invalid:9000"), "b", Some("http://b.store.invalid:9000/")),
        (Virtual, Some("http://store.invalid"), "B", None),
        (Virtual, Some("http://127.0.0.1"), "b", None),
    ] {
        let settings = S3Settings { addressing_style, endpoint: endpoint.map(str::to_owned), ..S3Settings::default() };
        let url = settings.check().and_then(|()| settings.bucket_url(bucket)).ok();
        assert_eq!(url.as_ref().map(Url::as_str), expected);
    }
}

#[test]
fn the_store_is_reached_through_the_proxy_and_the_containers_agent_is_not() {
    let agent = Server::start(vec![issued("role", 3600)]);
    let mut proxy = Server::start(vec![reply(407, ""); 8]);
    let address = proxy.settings.endpoint.replace("http://store.invalid".to_owned()).unwrap();
    proxy.settings.proxy = Some(address.replace("//", "//user:zz@"));
    let variables = [("AWS_CONTAINER_CREDENTIALS_FULL_URI", agent.settings.endpoint.as_deref().unwrap())];

    let text = proxy.open(&variables).unwrap().get("page").unwrap_err().to_string();
    assert!(text.contains("through the proxy") && text.contains("407") && !text.contains("zz"), "{text}");
    assert!(proxy.requests().iter().all(|request| request.starts_with("CONNECT store.invalid:80 ")));
    assert_eq!(agent.requests().len(), 1);
}

#[test]
fn nothing_is_sent_without_whole_credentials() {
    let server = Server::start(Vec::new());
    assert!(matches!(server.open(&[]), Err(S3Error::NoCredentials)));
    assert!(matches!(server.open(&[("AWS_ACCESS_KEY_ID", "key")]), Err(S3Error::Unpaired(..))));
    assert!(server.requests().is_empty());
}

#[test]
fn an_address_cannot_lead_out_of_its_prefix() {
    for text in ["s3://", "s3:///a", "s3://b/../a", "s3://../a", "s3://b//a", "s3://key:secret@b/a"] {
        assert!(Address::parse(Path::new(text)).is_err(), "{text}");
    }
    assert_eq!(Address::parse(Path::new("S3://b/a/")).unwrap().to_path().to_str(), Some("s3://b/a"));
}
