//! A node's connections to the directory, with failover between its servers.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::timeout;
use url::Host;
use warren_env::time::Instant;

use super::connection::{Connection, Entry, Identity, LdapReply, Search, Tls};
use super::error::LdapError;
use crate::turns::{Turn, Turns};

/// How long a server that failed is tried after the others.
const DEMOTION: Duration = Duration::from_secs(60);

pub struct PoolConfig {
    pub servers: Vec<Host>,
    pub port: u16,
    pub tls: Option<Tls>,
    pub size: usize,
    /// For one request to one server, with the connection and the bind that it needs.
    pub timeout: Duration,
    pub idle_timeout: Duration,
    pub log: bool,
}

impl PoolConfig {
    async fn connect(&self, server: usize) -> Result<Connection, ldap3::LdapError> {
        Connection::open(&self.servers[server], self.port, self.tls.as_ref()).await
    }
}

pub struct Pool {
    pub config: Arc<PoolConfig>,
    leases: Turns,
    logins: Turns,
    /// Most recently used last.
    idle: Arc<Mutex<Vec<Idle>>>,
    /// By server.
    failed_at: Mutex<Vec<Option<Instant>>>,
    probes: Vec<Arc<Mutex<Probe>>>,
}

/// A request that timed out may only have been slow, so a probe decides whether its server is silent.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Probe {
    #[default]
    Idle,
    Running,
    /// Requests skip the server. Otherwise each would spend the time that the chain's next backend needs.
    Unanswered,
}

struct Link {
    server: usize,
    connection: Connection,
}

struct Idle {
    link: Link,
    since: Instant,
    /// Aborted on drop.
    _expiry: JoinSet<()>,
}

impl Pool {
    pub fn new(config: PoolConfig) -> Self {
        // An earlier request may time out on its open connection, and then once on each server.
        let longest_request = config.timeout.saturating_mul(config.servers.len() as u32 + 1);
        Pool {
            leases: Turns::new(config.size, longest_request),
            logins: Turns::new(config.size.div_ceil(2), longest_request),
            idle: Arc::default(),
            failed_at: Mutex::new(vec![None; config.servers.len()]),
            probes: config.servers.iter().map(|_| Arc::default()).collect(),
            config: Arc::new(config),
        }
    }

    /// Logins get half of the pool, so that a burst of them does not queue ahead of the checks of open connections.
    pub async fn admit_login(&self, vhost: &str) -> Result<Turn, LdapError> {
        Ok(self.logins.take(vhost).await?)
    }

    /// Waits for a free place in the pool, and binds.
    pub async fn lease(&self, identity: &Identity, vhost: &str) -> Result<Lease<'_>, LdapError> {
        let _turn = self.leases.take(vhost).await?;
        let mut lease = Lease { pool: self, link: self.take_idle(), identity: Identity::Anonymous, _turn };
        lease.bind(identity).await?;
        Ok(lease)
    }

    fn take_idle(&self) -> Option<Link> {
        let mut idle = self.idle.lock();
        idle.retain_mut(|idle| !idle.link.connection.is_closed());
        idle.pop().map(|idle| idle.link)
    }

    fn keep_idle(&self, link: Link) {
        let limit = self.config.idle_timeout;
        let since = Instant::now();
        let all = Arc::downgrade(&self.idle);
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        let expire = async move {
            tokio::time::sleep(limit).await;
            if let Some(all) = all.upgrade() {
                all.lock().retain(|idle| idle.since > since);
            }
        };
        // Take the lock before starting the timer. Otherwise a short timer could fire before the connection is in the
        // list.
        let mut idle = self.idle.lock();
        let mut expiry = JoinSet::new();
        expiry.spawn_on(expire, &runtime);
        idle.push(Idle { link, since, _expiry: expiry });
    }

    /// In the configured order, but those that failed lately come last.
    fn servers_by_preference(&self) -> Vec<usize> {
        let failed_at = self.failed_at.lock();
        let now = Instant::now();
        let mut servers: Vec<usize> = (0..failed_at.len()).collect();
        servers.sort_by_key(|server| failed_at[*server].filter(|at| now.duration_since(*at) < DEMOTION));
        servers
    }

    /// Binds anonymously in the background, until the server answers or refuses in time.
    fn probe(&self, server: usize) {
        let config = Arc::clone(&self.config);
        let state = Arc::clone(&self.probes[server]);
        match &mut *state.lock() {
            state @ Probe::Idle => *state = Probe::Running,
            Probe::Running | Probe::Unanswered => return,
        }
        let unanswered = Arc::clone(&state);
        let probing = tokio::spawn(async move {
            loop {
                let bind = async { config.connect(server).await?.bind(&Identity::Anonymous).await };
                if timeout(config.timeout, bind).await.is_ok() {
                    break;
                }
                *unanswered.lock() = Probe::Unanswered;
            }
        });
        // Reset the probe's state in a separate task, so that a panic of ldap3 does not leave the server skipped for
        // ever.
        tokio::spawn(async move {
            let _ = probing.await;
            *state.lock() = Probe::Idle;
        });
    }

    fn demote(&self, index: usize, reason: String) -> LdapError {
        let server = format!("{}:{}", self.config.servers[index], self.config.port);
        let earlier = self.failed_at.lock()[index].replace(Instant::now());
        if earlier.is_none_or(|at| at.elapsed() >= DEMOTION) {
            tracing::warn!(server, reason, "LDAP server failed");
        }
        // Close the failed server's idle connections, each of which could cost another client a timeout.
        self.idle.lock().retain(|idle| idle.link.server != index);
        LdapError::Unreachable { server, reason }
    }
}

/// The sole use of a connection. It begins with a bind, so it never acts as the previous user.
pub struct Lease<'p> {
    pool: &'p Pool,
    /// Taken out during a request, so that a connection with a reply outstanding never returns to the pool.
    link: Option<Link>,
    identity: Identity,
    _turn: Turn,
}

impl Lease<'_> {
    pub async fn bind(&mut self, identity: &Identity) -> Result<(), LdapError> {
        self.identity = identity.clone();
        let result = self.request(None).await.map(drop);
        if self.pool.config.log {
            tracing::info!(dn = ?identity.dn(), ?result, "LDAP bind");
        }
        result
    }

    pub async fn search(&mut self, search: Search<'_>) -> Result<Vec<Entry>, LdapError> {
        let result = self.request(Some(&search)).await;
        if self.pool.config.log {
            let entries = result.as_ref().map(Vec::len);
            tracing::info!(base = ?search.base, filter = ?search.filter(), ?entries, "LDAP search");
        }
        result
    }

    /// Searches, or else only binds. Tries the open connection, and then a new one to each server: that includes the
    /// server which just failed, because firewalls drop idle connections silently.
    async fn request(&mut self, search: Option<&Search<'_>>) -> Result<Vec<Entry>, LdapError> {
        let mut result = Err(LdapError::Aborted);
        let is_answer = |result: &Result<_, _>| !matches!(result, Err(LdapError::Unreachable { .. }));
        if let Some(Link { server, connection }) = self.link.take() {
            result = self.attempt(server, Some(connection), search).await;
            if is_answer(&result) {
                return result;
            }
        }
        for server in self.pool.servers_by_preference() {
            result = self.attempt(server, None, search).await;
            if is_answer(&result) {
                break;
            }
        }
        result
    }

    async fn attempt(
        &mut self,
        server: usize,
        open: Option<Connection>,
        search: Option<&Search<'_>>,
    ) -> Result<Vec<Entry>, LdapError> {
        let pool = self.pool;
        let limit = self.pool.config.timeout;
        if *pool.probes[server].lock() == Probe::Unanswered {
            return Err(pool.demote(server, "skipped until it answers a probe".to_owned()));
        }
        match timeout(limit, self.exchange(server, open, search)).await {
            Ok(Ok(answer)) => answer,
            Ok(Err(error)) => Err(pool.demote(server, error.to_string())),
            Err(_) => {
                pool.probe(server);
                Err(pool.demote(server, format!("timed out after {limit:?}")))
            }
        }
    }

    async fn exchange(
        &mut self,
        server: usize,
        open: Option<Connection>,
        search: Option<&Search<'_>>,
    ) -> LdapReply<Vec<Entry>> {
        let config = &self.pool.config;
        let must_bind = open.is_none() || search.is_none();
        let mut connection = match open {
            Some(connection) => connection,
            None => config.connect(server).await?,
        };
        let bound = if must_bind { connection.bind(&self.identity).await? } else { Ok(()) };
        let answer = match (bound, search) {
            (Ok(()), Some(search)) => connection.search(search).await?,
            (bound, _) => bound.map(|()| Vec::new()),
        };
        // Keep the connection unless the result was too large. In that case the rest of the result is still arriving on
        // it.
        if !matches!(answer, Err(LdapError::TooLarge { .. })) {
            self.link = Some(Link { server, connection });
        }
        Ok(answer)
    }
}

impl Drop for Lease<'_> {
    fn drop(&mut self) {
        // A lease still has its link only if its last request was answered. So a server that accepts binds but leaves
        // searches unanswered does not count as making progress.
        if self.link.is_some() {
            self.pool.leases.note_answer();
            self.pool.logins.note_answer();
        }
        if let Some(link) = self.link.take().filter(|_| !self.pool.config.idle_timeout.is_zero()) {
            self.pool.keep_idle(link);
        }
    }
}
