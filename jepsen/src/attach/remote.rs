//! The cluster that a run is attached to, and the queues that the run has in it.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use lapin::types::FieldTable;
use tokio::time::sleep;
use warren_client::{Uri, UriError};

use super::RETRY;
use crate::client::amqp::{Session, SessionError};
use crate::run::{Failure, utc};

/// A client tries another URI after this long, unless its URI has a `connection_timeout`.
const CONNECT_LIMIT: Duration = Duration::from_secs(5);
/// Attempts to delete the queues through each URI. A load balancer may lead each attempt to another node.
const DELETE_ATTEMPTS: usize = 3;

/// Why the URIs cannot be used. No variant quotes them, since they hold passwords.
#[derive(Debug, thiserror::Error)]
pub(super) enum RemoteError {
    #[error(transparent)]
    Uri(#[from] UriError),
    #[error("percent-encode '@', '/', '?' and '#' within each part of a URI")]
    Ambiguous,
    #[error("a query parameter is unknown, or needs amqps://")]
    UnusedParameter,
    #[error("all URIs must name the same virtual host")]
    SeveralVhosts,
}

/// A running cluster, as a client sees it.
pub(crate) struct Remote {
    /// One for each node, or that of a load balancer.
    pub(crate) uris: Vec<Uri>,
    /// Begins the name of each queue of this run, and of no other run.
    pub(crate) prefix: String,
    /// The queues that may exist because of this run. It deletes no others.
    declared: Mutex<BTreeSet<String>>,
}

impl Remote {
    /// Parses lists of URIs, and reads the certificates that they name.
    pub(super) fn new(lists: &[String], seed: u64) -> Result<Self, RemoteError> {
        let uris: Vec<Uri> = lists.iter().flat_map(|list| split(list)).map(parse).collect::<Result<_, _>>()?;
        if uris.iter().any(|uri| uri.vhost != uris[0].vhost) {
            return Err(RemoteError::SeveralVhosts);
        }
        Ok(Remote { uris, prefix: format!("jepsen.{}-{seed}.", utc(SystemTime::now())), declared: Mutex::default() })
    }

    /// Fails on a URI that does not work. Clients would quietly use the others, and test less than was asked for.
    pub(super) async fn check_logins(&self) -> Result<(), Failure> {
        for uri in &self.uris {
            Session::dial(uri).await.map_err(|error| Failure::Harness(format!("{uri}: {error}")))?.close().await;
        }
        Ok(())
    }

    /// Declares a queue that is to be deleted at the end.
    pub(crate) async fn declare(
        &self,
        session: &Session,
        queue: &str,
        arguments: FieldTable,
    ) -> Result<(), SessionError> {
        // Noted first: a declaration that times out or is interrupted may still take effect.
        let is_new = self.declared().insert(queue.to_owned());
        let result = session.declare(queue, arguments).await;
        if is_new && result.as_ref().is_err_and(SessionError::is_refusal) {
            self.declared().remove(queue);
        }
        result
    }

    /// Deletes the run's queues, and returns the names of those that may remain.
    pub(super) async fn delete_queues(&self) -> Vec<String> {
        let mut left: Vec<String> = self.declared().iter().cloned().collect();
        for uri in self.uris.iter().cycle().take(DELETE_ATTEMPTS * self.uris.len()) {
            if left.is_empty() || delete(uri, &mut left).await.is_ok() {
                break;
            }
            // One queue without a majority must not keep the others.
            left.rotate_left(1);
            sleep(RETRY).await;
        }
        left
    }

    fn declared(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.declared.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Deletes queues from the front of the list, up to the first failure.
async fn delete(uri: &Uri, queues: &mut Vec<String>) -> Result<(), SessionError> {
    let session = Session::dial(uri).await?;
    while let Some(queue) = queues.first() {
        session.delete(queue).await?;
        queues.remove(0);
    }
    session.close().await;
    Ok(())
}

/// Splits a list only at commas before a scheme, since a password may have commas too.
fn split(list: &str) -> Vec<&str> {
    let mut uris = Vec::new();
    let mut start = 0;
    for (comma, _) in list.match_indices(',') {
        let rest = list[comma + 1..].trim_start();
        if rest.starts_with("amqp://") || rest.starts_with("amqps://") {
            uris.push(list[start..comma].trim());
            start = comma + 1;
        }
    }
    uris.push(list[start..].trim());
    uris
}

fn parse(text: &str) -> Result<Uri, RemoteError> {
    let mut uri = Uri::parse(text)?;
    if uri.ambiguous {
        return Err(RemoteError::Ambiguous);
    }
    if uri.hostname.is_some() || !uri.secure && !uri.tls_options.is_empty() {
        return Err(RemoteError::UnusedParameter);
    }
    if !text.contains("connection_timeout=") {
        uri.timeout = CONNECT_LIMIT;
    }
    Ok(uri)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_comma_in_a_password_does_not_split_its_uri() {
        let remote = Remote::new(&["amqp://u:a,b@one/v, amqp://u:c@two/v".to_owned()], 1).unwrap();
        let parts: Vec<_> = remote.uris.iter().map(|uri| (uri.host.as_str(), uri.password.as_str())).collect();
        assert_eq!(parts, [("one", "a,b"), ("two", "c")]);
    }

    #[test]
    fn unusable_uris_are_refused_without_showing_a_password() {
        for list in ["", "u:zz@h", "amqp://u:1/zz@h", "amqp://h?password=zz", "amqp://u:zz@h/a,amqp://u:zz@h/b"] {
            let error = Remote::new(&[list.to_owned()], 1).err().unwrap().to_string();
            assert!(!error.contains("zz"), "{error}");
        }
    }
}
