//! API v1: RabbitMQ's management API, and Warren's additions to it.

mod attention;
mod backups;
mod bindings;
mod cluster;
mod connections;
mod consumers;
mod definitions;
mod dependents;
mod exchanges;
mod feature_flags;
mod flows;
mod health;
mod history;
mod limits;
mod login;
mod messages;
mod metadata;
mod nodes;
mod overview;
mod parameters;
mod permissions;
mod policies;
mod queue_actions;
mod queue_arguments;
mod queue_views;
mod queues;
mod relocation;
mod replicas;
mod shovels;
mod standby;
mod streams;
mod users;
mod vhosts;

use crate::Route;

pub fn routes() -> Vec<Route> {
    let tables = [
        login::routes(),
        overview::routes(),
        attention::routes(),
        cluster::routes(),
        history::routes(),
        metadata::routes(),
        nodes::routes(),
        health::routes(),
        feature_flags::routes(),
        definitions::routes(),
        backups::routes(),
        standby::routes(),
        vhosts::routes(),
        users::routes(),
        permissions::routes(),
        limits::routes(),
        policies::routes(),
        parameters::routes(),
        shovels::routes(),
        exchanges::routes(),
        queues::routes(),
        queue_actions::routes(),
        queue_arguments::routes(),
        dependents::routes(),
        replicas::routes(),
        relocation::routes(),
        streams::routes(),
        bindings::routes(),
        messages::routes(),
        connections::routes(),
        consumers::routes(),
    ];
    tables.into_iter().flatten().collect()
}
