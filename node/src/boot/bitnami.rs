//! Creates the user and virtual hosts of Bitnami's variables on a new broker. Also tolerates start scripts that add
//! that user again, or delete the `guest` that it replaced.

use warren_broker::Broker;
use warren_broker::operations::admin::{AdminError, Password, VhostChange};
use warren_management::Actor;
use warren_metastore::records::Permission;

use crate::config::Configuration;

/// Creates the virtual hosts of `RABBITMQ_VHOSTS`, and the user if the definitions had none. For a node's first boot.
pub async fn provision(configuration: &Configuration, broker: &Broker) -> Result<(), AdminError> {
    let defaults = &configuration.settings.defaults;
    let accounts = broker.accounts();
    let has_users = broker.metadata().projections().peek().users().next().is_some();
    if configuration.bitnami.has_user && !has_users {
        accounts.put_user(&Actor::Operator, &defaults.user, Password::Plain(&defaults.pass), &defaults.tags).await?;
        tracing::info!(user = defaults.user, "default user created");
    }
    if configuration.bitnami.has_application_login && broker.metadata().user("guest").is_some() {
        tracing::warn!(
            "user guest remains: beside RABBITMQ_USER, RABBITMQ_PASSWORD makes no account; set RABBITMQ_DEFAULT_USER and RABBITMQ_DEFAULT_PASS"
        );
    }

    for (vhost, kind) in &configuration.bitnami.vhosts {
        let change = VhostChange { default_queue_type: *kind, ..VhostChange::default() };
        if let Some(existing) = broker.metadata().vhost(vhost) {
            // The list may name the default virtual host, to give it a type.
            if kind.is_some() && existing.default_queue_type.is_none() {
                accounts.update_vhost(&Actor::Operator, vhost, &change).await?;
            }
            continue;
        }

        accounts.add_vhost(&Actor::Operator, vhost, &change).await?;
        if broker.metadata().user(&defaults.user).is_some() {
            accounts.set_permissions(&Actor::Operator, Permission::full(&defaults.user, vhost)).await?;
        }
    }
    Ok(())
}

/// Warns of the administrator that 0.5.0 made from an application's password, for as long as that password opens it.
pub fn report_stray_user(configuration: &Configuration, broker: &Broker) {
    let Some(password) = &configuration.bitnami.application_password else { return };
    if broker.metadata().user("user").is_some_and(|user| user.verify(password.as_bytes())) {
        tracing::warn!(
            "the application's RABBITMQ_PASSWORD opens the account `user`, which 0.5.0 created; delete it if unused"
        );
    }
}

/// Whether a user is as Bitnami's variables made it. A start script that reads the same variables adds it again.
pub async fn has_made(configuration: &Configuration, broker: &Broker, name: &str) -> bool {
    let defaults = &configuration.settings.defaults;
    let Some(user) = broker.metadata().user(name) else { return false };
    configuration.bitnami.has_user
        && defaults.user == name
        && broker.access().has_password(&user.record, defaults.pass.as_bytes()).await
}

/// Whether a user is missing since Bitnami's variables made another in its place. Such a script may delete it.
pub fn has_replaced(configuration: &Configuration, broker: &Broker, name: &str) -> bool {
    // Release 0.5.0 also replaced `guest` when the variables were only an application's login.
    (configuration.bitnami.has_user || configuration.bitnami.has_application_login)
        && name == "guest"
        && broker.metadata().user(name).is_none()
}
