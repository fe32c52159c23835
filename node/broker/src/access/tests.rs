//! The reviews of a login, against an HTTP backend on loopback and with a paused clock.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;
use tokio::time::{advance, sleep_until};
use warren_auth::{Authority, ChainSettings, Client, Decision, Question, TagLookup, UserDatabase};
use warren_env::time::Instant;

use super::review::{INTERVAL, MAX_SILENCE, Reviews};
use super::{Inquiries, Permission, Principal, Resource, Standing};

/// A status and a body.
type Reply = (u16, &'static str);

const ALLOW: Reply = (200, "allow");
const DENY: Reply = (200, "deny");
const OUTAGE: Reply = (200, "neither of the two");

struct NoUsers;

impl UserDatabase for NoUsers {
    fn tags<'a>(&'a self, _: &'a str, _: Option<&'a [u8]>) -> TagLookup<'a> {
        Box::pin(async { None })
    }
}

/// A server that gives one reply to every request, and a user who has logged in through it.
struct Backend {
    reply: Arc<Mutex<Reply>>,
    requests: Arc<AtomicUsize>,
    user: Arc<Principal>,
}

impl Backend {
    async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}/", listener.local_addr().unwrap());
        let reply = Arc::new(Mutex::new(ALLOW));
        let requests = Arc::new(AtomicUsize::new(0));
        std::thread::spawn({
            let reply = Arc::clone(&reply);
            let requests = Arc::clone(&requests);
            move || {
                for mut socket in listener.incoming().flatten() {
                    BufReader::new(&socket).lines().map_while(Result::ok).find(String::is_empty);
                    requests.fetch_add(1, Ordering::SeqCst);
                    let (status, body) = *reply.lock();
                    let head = format!("HTTP/1.1 {status} Any\r\nconnection: close\r\ncontent-length: {}", body.len());
                    socket.write_all(format!("{head}\r\n\r\n{body}").as_bytes()).unwrap();
                }
            }
        });

        let mut settings = ChainSettings::default();
        settings.set(&["auth_backends", "1"], "http").unwrap();
        settings.set(&["auth_http", "http_method"], "get").unwrap();
        for path in ["user_path", "vhost_path", "resource_path"] {
            settings.set(&["auth_http", path], &url).unwrap();
        }
        let login = settings.build().unwrap().login("app", Some(b"secret"), &Client::local(), &NoUsers).await;
        Backend { reply, requests, user: Principal::new(login.unwrap(), Client::local()) }
    }

    fn answer_with(&self, reply: Reply) {
        *self.reply.lock() = reply;
    }

    fn decide(&self, permission: Permission, resource: Resource<'_>) -> Decision {
        let Authority::Http(session) = &self.user.authority else { unreachable!() };
        session.decide(&Client::local(), "/", Question::Resource(permission, resource))
    }

    /// Waits for the next review, and returns whether a consumer with this `standing` may read after it.
    async fn review_consumer(&self, reviews: &mut Reviews, standing: Standing) -> bool {
        sleep_until(reviews.due()).await;
        reviews.begin_if_due(&self.user);
        let revision = self.user.revision();
        let recheck = || self.user.recheck(self.decide(Permission::Read, Resource::Queue("q")), standing);

        let before = standing == Standing::InUse;
        assert_eq!(recheck(), before, "nothing changes until the server has answered");
        while self.user.rechecks.is_asking() {
            tokio::task::yield_now().await;
        }
        if self.user.revision() == revision { before } else { recheck() }
    }

    async fn may_publish(&self, inquiries: &mut Inquiries, exchange: &str) -> bool {
        loop {
            inquiries.begin();
            let decision = self.decide(Permission::Write, Resource::Exchange(exchange));
            let allowed = inquiries.decide(decision, exchange, None);
            inquiries.end();
            match allowed {
                Some(allowed) => return allowed,
                None => inquiries.ask().await,
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_review_ends_a_consumer_after_a_refusal_but_not_in_an_outage() {
    let backend = Backend::start().await;
    let mut reviews = Reviews::of(&backend.user).unwrap();

    for (reply, goes_on) in [(ALLOW, true), (ALLOW, true), (OUTAGE, true), (OUTAGE, true), (DENY, false)] {
        backend.answer_with(reply);
        assert_eq!(backend.review_consumer(&mut reviews, Standing::InUse).await, goes_on, "{reply:?}");
    }
    assert_eq!(backend.requests.load(Ordering::SeqCst), 6, "one login, and one question for each review");
}

#[tokio::test(start_paused = true)]
async fn of_the_failing_statuses_only_401_and_403_deny() {
    let backend = Backend::start().await;
    let mut reviews = Reviews::of(&backend.user).unwrap();

    for (status, goes_on) in [(401, false), (403, false), (404, true), (429, true), (500, true)] {
        backend.answer_with((status, "allow"));
        assert_eq!(backend.review_consumer(&mut reviews, Standing::InUse).await, goes_on, "{status}");
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_grant_restores_a_withdrawn_permission() {
    let backend = Backend::start().await;
    let mut reviews = Reviews::of(&backend.user).unwrap();

    for (reply, is_restored) in [(DENY, false), (OUTAGE, false), (ALLOW, true)] {
        backend.answer_with(reply);
        assert_eq!(backend.review_consumer(&mut reviews, Standing::Withdrawn).await, is_restored, "{reply:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_long_silence_ends_a_consumers_login_and_two_short_ones_do_not() {
    let backend = Backend::start().await;
    let mut reviews = Reviews::of(&backend.user).unwrap();
    let within_limit = MAX_SILENCE.as_secs().div_ceil(INTERVAL.as_secs()) as usize;

    for reply in [vec![OUTAGE; within_limit - 1], vec![ALLOW], vec![OUTAGE; within_limit]].concat() {
        backend.answer_with(reply);
        assert!(backend.review_consumer(&mut reviews, Standing::InUse).await);
        assert!(!backend.user.is_unconfirmed());
    }
    backend.review_consumer(&mut reviews, Standing::InUse).await;
    assert!(backend.user.is_unconfirmed());
}

#[tokio::test(start_paused = true)]
async fn a_long_silence_ends_a_publishers_login_and_two_short_ones_do_not() {
    let backend = Backend::start().await;
    let inquiries = &mut Inquiries::new(&backend.user);

    for reply in [ALLOW, OUTAGE, ALLOW, OUTAGE] {
        backend.answer_with(reply);
        assert!(backend.may_publish(inquiries, "used").await);
        assert!(!backend.user.is_unconfirmed());
        advance(MAX_SILENCE).await;
    }
    backend.may_publish(inquiries, "used").await;
    assert!(backend.user.is_unconfirmed());
}

#[tokio::test(start_paused = true)]
async fn a_publisher_keeps_only_the_permissions_in_use_through_an_outage() {
    let backend = Backend::start().await;
    let inquiries = &mut Inquiries::new(&backend.user);
    assert!(backend.may_publish(inquiries, "used").await);

    backend.answer_with(OUTAGE);
    advance(INTERVAL).await;
    for _ in 0..10 {
        assert!(backend.may_publish(inquiries, "used").await);
    }
    assert_eq!(backend.requests.load(Ordering::SeqCst), 3, "only the first message waits for the server");
    assert!(!backend.may_publish(inquiries, "new").await);

    backend.answer_with(DENY);
    advance(INTERVAL).await;
    assert!(!backend.may_publish(inquiries, "used").await);

    backend.answer_with(OUTAGE);
    assert!(!backend.may_publish(inquiries, "used").await, "an outage does not undo a refusal");
}

#[tokio::test(start_paused = true)]
async fn reviews_are_spread_and_stay_so_after_a_stall() {
    assert!(Reviews::of(&Principal::system("node")).is_none());

    let user = Backend::start().await.user;
    let mut connections: Vec<_> = (0..1000).map(|_| Reviews::of(&user).unwrap()).collect();
    connections.iter_mut().for_each(|reviews| reviews.begin_if_due(&user));
    assert_eq!(user.revision(), 0);

    advance(10 * INTERVAL).await;
    connections.iter_mut().for_each(|reviews| reviews.begin_if_due(&user));
    assert_eq!(user.revision(), 1000, "missed reviews are not made up for");
    let seconds: BTreeSet<_> = connections.iter().map(|reviews| (reviews.due() - Instant::now()).as_secs()).collect();
    assert!(seconds.len() > 50, "{seconds:?}");
}
