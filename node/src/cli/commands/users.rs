//! Users and permissions.

use warren_broker::operations::admin::Password;
use warren_management::access::Scope;
use warren_management::{self as management, Code};

use super::{Command, DIAGNOSTICS, DryRun, Kind, Own, command, query};
use crate::admin::response::{reply, rows};
use crate::admin::{OPERATOR, access, policies};
use crate::cli::{input, limits};
use crate::process::exit::Exit;

pub const COMMANDS: &[Command] = &[
    query("list_users", &[], "Listing users ...", Kind::Listing { columns: &["user", "tags"], default: &[] })
        .blank_if_empty()
        .of(DIAGNOSTICS)
        .about("Lists users")
        .lists_metadata()
        .runs(&async |c| rows(management::access::users(c.broker()?)?)),
    command(
        "add_user",
        &["user", "password<"],
        "Adding user \"{user}\" ...",
        Kind::Done(
            "Done. Don't forget to grant the user permissions to some virtual hosts! See 'rabbitmqctl help \
             set_permissions' to learn more.",
        ),
    )
    .options(&["pre-hashed-password"])
    .own_entries()
    .about("Creates a user")
    .example("app 'a password'")
    .dry_run(DryRun::Rehearsal)
    .runs(&async |c| access::add_user(c).await),
    command("change_password", &["user", "password<"], "Changing password for user \"{user}\" ...", Kind::Done(""))
        .own_entries()
        .about("Changes a user's password")
        .example("app 'a new password'")
        .dry_run(DryRun::Rehearsal)
        .runs(&async |c| {
            reply(c.accounts()?.set_password(OPERATOR, c.arg("user")?, access::password(c.request)?).await)
        }),
    command("clear_password", &["user"], "Clearing password for user \"{user}\" ...", Kind::Done(""))
        .own_entries()
        .about("Disables a user's password login")
        .example("app")
        .dry_run(DryRun::Rehearsal)
        .runs(&async |c| reply(c.accounts()?.set_password(OPERATOR, c.arg("user")?, Password::None).await)),
    command("delete_user", &["user"], "Deleting user \"{user}\" ...", Kind::Done(""))
        .own_entries()
        .about("Deletes a user and closes its connections")
        .example("app")
        .dry_run(DryRun::Rehearsal)
        .runs(&async |c| access::delete_user(c).await),
    query("authenticate_user", &["user", "password<"], "Authenticating user \"{user}\" ...", Kind::Result("Success"))
        .about("Checks a user's password")
        .example("app 'a password'")
        .runs(&async |c| access::authenticate(c.broker()?, c.request).await),
    command("clear_auth_backend_cache", &[], "Clearing the authentication cache of node {node} ...", Kind::Done(""))
        .about("Makes the node forget the answers that the `cache` backend holds")
        .runs(&async |c| access::clear_auth_cache(c.broker()?)),
    command("add_signing_key", &["name"], "Adding OAuth signing key \"{name}\" ...", Kind::Done(""))
        .prepare(input::signing_key)
        .options(&["json", "pem", "pem-file"])
        .about("Makes the node trust a key for OAuth 2.0 tokens until it restarts")
        .example("key-2 --pem-file key.pem")
        .runs(&async |c| access::add_signing_key(c.broker()?, c.request)),
    command("set_user_tags", &["user", "tags*"], "Setting tags for user \"{user}\" to {tags} ...", Kind::Done(""))
        .own_entries()
        .about("Replaces a user's tags")
        .example("alice administrator")
        .dry_run(DryRun::Rehearsal)
        .runs(&async |c| reply(c.accounts()?.set_user_tags(OPERATOR, c.arg("user")?, &access::tags(c.request)).await)),
    command(
        "set_permissions",
        &["user", "configure", "write", "read"],
        "Setting permissions for user \"{user}\" in vhost \"{vhost}\" ...",
        Kind::Done(""),
    )
    .validate(access::validate_patterns)
    .exits(&[(Code::NoSuchVhost, Exit::Unavailable), (Code::Invalid, Exit::Unavailable)])
    .own_entries()
    .about("Sets a user's permissions in the virtual host")
    .example("-p shop app '^orders' '.*' '.*'")
    .dry_run(DryRun::Rehearsal)
    .runs(&async |c| reply(c.accounts()?.set_permissions(OPERATOR, access::permission(c.request)?).await)),
    command(
        "set_permissions_globally",
        &["user", "configure", "write", "read"],
        "Setting permissions for user \"{user}\" in all virtual hosts ...",
        Kind::Done(""),
    )
    .validate(access::validate_patterns)
    .exits(&[(Code::Invalid, Exit::Unavailable)])
    .own_entries()
    .about("Sets a user's permissions in every virtual host that exists")
    .example("app '^orders' '.*' '.*'")
    .runs(&async |c| {
        reply(management::access::set_permissions_globally(c.broker()?, OPERATOR, access::permission(c.request)?).await)
    }),
    command(
        "clear_permissions",
        &["user"],
        "Clearing permissions for user \"{user}\" in vhost \"{vhost}\" ...",
        Kind::Done(""),
    )
    .exits(&[(Code::NoSuchVhost, Exit::Unavailable)])
    .own_entries()
    .about("Revokes a user's permissions in the virtual host")
    .example("-p shop app")
    .dry_run(DryRun::Rehearsal)
    .runs(&async |c| reply(c.accounts()?.clear_permissions(OPERATOR, c.vhost(), c.arg("user")?).await)),
    query(
        "list_permissions",
        &[],
        "Listing permissions for vhost \"{vhost}\" ...",
        Kind::Listing { columns: &["user", "configure", "write", "read"], default: &[] },
    )
    .exits(&[(Code::NoSuchVhost, Exit::Unavailable)])
    .blank_if_empty()
    .of(DIAGNOSTICS)
    .about("Lists the permissions in the virtual host")
    .lists_metadata()
    .runs(&async |c| rows(management::access::permissions(c.broker()?, Scope::Vhost(c.vhost()))?)),
    query(
        "list_user_permissions",
        &["user"],
        "Listing permissions for user \"{user}\" ...",
        Kind::Listing { columns: &["vhost", "configure", "write", "read"], default: &[] },
    )
    .blank_if_empty()
    .of(DIAGNOSTICS)
    .about("Lists a user's permissions")
    .example("app")
    .lists_metadata()
    .runs(&async |c| rows(management::access::permissions(c.broker()?, Scope::User(c.arg("user")?))?)),
    command(
        "set_topic_permissions",
        &["user", "exchange", "write", "read"],
        "Setting topic permissions on \"{exchange}\" for user \"{user}\" in vhost \"{vhost}\" ...",
        Kind::Done(""),
    )
    .validate(access::validate_patterns)
    .exits(&[(Code::NoSuchVhost, Exit::Unavailable), (Code::Invalid, Exit::Unavailable)])
    .own_entries()
    .about("Restricts a user's routing keys on a topic exchange")
    .example("-p shop app amq.topic '^orders' '.*'")
    .dry_run(DryRun::Rehearsal)
    .runs(&async |c| reply(c.accounts()?.set_topic_permissions(OPERATOR, access::topic_permission(c.request)?).await)),
    command(
        "clear_topic_permissions",
        &["user", "exchange?"],
        "Clearing topic permissions for user \"{user}\" in vhost \"{vhost}\" ...",
        Kind::Done(""),
    )
    .exits(&[(Code::NoSuchVhost, Exit::Unavailable)])
    .own_entries()
    .about("Removes a user's topic permissions on one exchange or all")
    .example("-p shop app amq.topic")
    .dry_run(DryRun::Rehearsal)
    .runs(&async |c| {
        reply(
            c.accounts()?
                .clear_topic_permissions(OPERATOR, c.vhost(), c.arg("user")?, c.request.optional("exchange"))
                .await,
        )
    }),
    query(
        "list_topic_permissions",
        &[],
        "Listing topic permissions for vhost \"{vhost}\" ...",
        Kind::Listing { columns: &["user", "exchange", "write", "read"], default: &[] },
    )
    .exits(&[(Code::NoSuchVhost, Exit::Unavailable)])
    .blank_if_empty()
    .of(DIAGNOSTICS)
    .about("Lists the topic permissions in the virtual host")
    .lists_metadata()
    .runs(&async |c| rows(management::access::topic_permissions(c.broker()?, Scope::Vhost(c.vhost()))?)),
    query(
        "list_user_topic_permissions",
        &["user"],
        "Listing topic permissions for user \"{user}\" ...",
        Kind::Listing { columns: &["vhost", "exchange", "write", "read"], default: &[] },
    )
    .blank_if_empty()
    .of(DIAGNOSTICS)
    .about("Lists a user's topic permissions")
    .example("app")
    .lists_metadata()
    .runs(&async |c| rows(management::access::topic_permissions(c.broker()?, Scope::User(c.arg("user")?))?)),
    command(
        "set_user_limits",
        &["user", "definition"],
        "Setting user limits to \"{definition}\" for user \"{user}\" ...",
        Kind::Done(""),
    )
    .validate(policies::validate_user_limits)
    .exits(&[(Code::Invalid, Exit::Unavailable)])
    .own_entries()
    .about("Sets `max-connections` and `max-channels` from a JSON object")
    .example(r#"app '{"max-connections": 50, "max-channels": 200}'"#)
    .dry_run(DryRun::Rehearsal)
    .runs(&async |c| {
        reply(c.parameters()?.set_user_limits(OPERATOR, c.arg("user")?, &c.request.document("definition")?).await)
    }),
    command(
        "clear_user_limits",
        &["user", "limit"],
        "Clearing \"{limit}\" limit for user \"{user}\" ...",
        Kind::Done(""),
    )
    .own_entries()
    .about("Removes one of a user's limits, or `all`")
    .example("app max-channels")
    .dry_run(DryRun::Rehearsal)
    .runs(&async |c| reply(c.parameters()?.clear_user_limits(OPERATOR, c.arg("user")?, c.arg("limit")?).await)),
    query("list_user_limits", &[], "", Kind::Own(Own::ListLimits(limits::Owner::User)))
        .options(&["user", "global"])
        .of(DIAGNOSTICS)
        .about("Lists the limits of one user or all")
        .example("--user app")
        .meanings(&[("global", "Lists the limits of all users")])
        .lists_metadata()
        .runs(&async |c| policies::list_user_limits(c.broker()?, c.request)),
];
