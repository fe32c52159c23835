//! Authentication through the chain of backends.

use std::sync::Arc;

use warren_auth::{Authority, Chain, Client, Question};
use warren_cluster::events::EventKind;
use warren_error::{BrokerError, Refusal, Restriction};
use warren_net::{Certificate, LoginFrom};
use warren_proto::table::FieldTable;
use warren_queue_host::stats::Protocol;

use super::{Principal, vhost_refused};
use crate::access::Access;

/// Bounds text that an unauthenticated client chose, so that an event's headers fit the smallest frame.
fn clipped(text: &str) -> &str {
    &text[..text.floor_char_boundary(1024)]
}

impl Access {
    /// Checks a password or a token. The error is for the log, not for the client.
    #[warren_env::boxed]
    pub async fn authenticate(
        &self,
        name: &str,
        password: &[u8],
        client: Client,
    ) -> Result<Arc<Principal>, BrokerError> {
        self.login(&self.config.auth_backends, name, Some(password), client).await
    }

    /// As [`authenticate`](Self::authenticate), for the HTTP API and metrics. Counts the attempt.
    #[warren_env::boxed]
    pub async fn authenticate_http(
        &self,
        name: &str,
        password: &[u8],
        client: Client,
    ) -> Result<Arc<Principal>, BrokerError> {
        let chain = self.config.http_auth_backends.as_ref().unwrap_or(&self.config.auth_backends);
        let address = client.ip;
        let login = self.login(chain, name, Some(password), client).await;
        self.stats.login(Protocol::Http, address, login.as_ref().map_or(name, |user| &*user.name), login.is_ok());
        login
    }

    /// Finds the user that a verified client certificate names.
    #[warren_env::boxed]
    pub async fn authenticate_certificate(
        &self,
        certificate: &Certificate,
        from: LoginFrom,
        client: Client,
    ) -> Result<Arc<Principal>, BrokerError> {
        let Some(name) = certificate.login_name(from) else {
            return Err(Refusal::NoNameInCertificate.into());
        };
        self.login(&self.config.auth_backends, &name, None, client).await
    }

    async fn login(
        &self,
        chain: &Chain,
        name: &str,
        password: Option<&[u8]>,
        client: Client,
    ) -> Result<Arc<Principal>, BrokerError> {
        let events = self.metadata.events();
        let ip = client.ip;
        let fields = |name: &str| FieldTable::new().with("name", clipped(name)).with("peer_host", ip.to_string());
        let login = self.ask_backends(chain, name, password, client).await;

        match &login {
            Ok(user) => events.emit(EventKind::UserAuthenticationSuccess, || fields(&user.name)),
            Err(why) => events
                .emit(EventKind::UserAuthenticationFailure, || fields(name).with("error", clipped(&why.to_string()))),
        }
        login
    }

    async fn ask_backends(
        &self,
        chain: &Chain,
        name: &str,
        password: Option<&[u8]>,
        client: Client,
    ) -> Result<Arc<Principal>, BrokerError> {
        // Box the login future, so that it does not enlarge the connection's task for the connection's whole life.
        let login = Box::pin(chain.login(name, password, &client, self)).await;
        let is_remote = !client.loopback;
        let rule_for =
            |name: &str, password: Option<&[u8]>| self.config.loopback.rule_for(name, password).filter(|_| is_remote);

        let reasons = match login {
            // Only the internal database has a default password.
            Ok(login) => match rule_for(&login.name, password.filter(|_| login.has_record)) {
                None => return Ok(Principal::new(login, client)),
                Some(rule) => return Err(Refusal::LoopbackOnly { rule, reasons: Vec::new() }.into()),
            },
            Err(reasons) => reasons.iter().map(ToString::to_string).collect(),
        };

        if let Some(password) = password.filter(|_| chain.has_internal_passwords()) {
            Box::pin(self.check_decoy(name, password)).await;
        }
        // Name the rule for a wrong password too, so that the reply does not confirm a guess.
        let user = name.to_owned();
        let refusal = match (rule_for(clipped(name), password), password) {
            (Some(rule), _) => Refusal::LoopbackOnly { rule, reasons },
            (None, Some(_)) => Refusal::Login { user, reasons },
            (None, None) => Refusal::UnknownUser { user, reasons },
        };
        Err(refusal.into())
    }

    /// Replaces the token of a connection to `vhost`; without effect if it logged in by other means. Fails with
    /// `NotAllowed`, and the caller then closes the connection.
    #[warren_env::boxed]
    pub async fn update_secret(&self, user: &Principal, secret: &[u8], vhost: &str) -> Result<(), BrokerError> {
        let Some(current) = user.token.load_full() else { return Ok(()) };
        let events = self.metadata.events();
        let fields = || FieldTable::new().with("name", &*user.name);

        let token = current.refresh(secret, vhost).await.map_err(|error| {
            tracing::warn!(user = &*user.name, %error, "token refresh refused");
            events.emit(EventKind::UserAuthenticationFailure, || fields().with("error", error.to_string()));
            BrokerError::from(Restriction::SecretRefused)
        })?;

        if matches!(user.authority, Authority::Scopes) && !token.allows(vhost, Question::Vhost) {
            return Err(vhost_refused(user, vhost));
        }

        user.replace_token(token);
        events.emit(EventKind::UserAuthenticationSuccess, fields);
        Ok(())
    }
}
