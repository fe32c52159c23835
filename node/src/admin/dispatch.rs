//! The table of commands that a node serves.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use serde_json::json;
use warren_broker::operations::admin::Password;
use warren_broker::policy::Kind;
use warren_broker::{Broker, identity};
use warren_management::access::Scope;
use warren_management::streams::Side;
use warren_management::wire::{self, Request};
use warren_management::{
    self as management, App, Process, Progress, consumer_groups, feature_flags, forget, groups, lifecycle, maintenance,
    members, migration, topology, vhosts,
};
use warren_proto::ids::GroupId;
use warren_queue_jobs::{self as jobs, Spec};

use super::response::{CommandResult, Response, done, listing, reply, rows, rows_with_json_text, text, value};
use super::state::NodeState;
use super::{
    OPERATOR, access, checks, cluster, connections, environment, host, item_timeout, log, metadata, node,
    operation_timeout, policies, queues, shovels, standby, streams, unavailable,
};

/// Runs a command. Those matched here also work while the node boots or its app is stopped.
pub async fn run(state: &NodeState, command: &str, request: &Request, progress: &Progress) -> CommandResult {
    match command {
        "ping" => done(),
        "stop" => node::stop(state),
        "stop_app" => reply(lifecycle::set_app(state, OPERATOR, App::Stopped)),
        "start_app" => reply(lifecycle::set_app(state, OPERATOR, App::Started)),
        "reset" => reply(lifecycle::reset(state, OPERATOR, operation_timeout(request)).await),
        "join_cluster" => cluster::join(state, request).await,
        "discover_peers" => cluster::discover_peers(state).await,
        "is_running" => node::is_running(state),
        "is_booting" => node::is_booting(state),
        "listeners" => node::listeners(state),
        "status" => node::status(state).await,
        "server_version" => text(identity::CLIENT_VERSION),
        "environment" => environment::environment(state),
        "certificates" => super::tls::certificates(state),
        "tls_versions" => super::tls::versions(),
        "cipher_suites" => super::tls::cipher_suites(request),
        "check_running" => checks::running(state),
        "check_certificate_expiration" => checks::certificate_expiration(state, request),
        "check_port_listener" => checks::port_listener(state, request),
        "check_protocol_listener" => checks::protocol_listener(state, request),
        "plugin_status" => super::plugins::status(state),
        "reload_plugins" => super::plugins::reload(state).await,
        "set_log_level" => host::set_log_level(request),
        "log_location" => host::log_location(state, request),
        "log_tail" => log::tail(state, request).await,
        "log_tail_stream" => log::follow(state, request).await,
        "rotate_logs" => log::reopen(state).await,
        "resolve_hostname" => host::resolve_hostname(request).await,
        "resolver_info" => host::resolver_info(state),
        "os_env" => host::os_env(),
        "command_line_arguments" => host::command_line_arguments(),
        wire::LOCAL_FACTS => value(management::cluster::local_facts(state)),
        wire::LOCAL_VOTE => cluster::vote(state, request),
        _ => run_on_broker(state, command, request, progress).await,
    }
}

/// Runs a command that needs a running broker, by offering it to each group of commands in turn.
async fn run_on_broker(state: &NodeState, command: &str, request: &Request, progress: &Progress) -> CommandResult {
    let broker = state.broker()?;
    let timeout = item_timeout(request);
    let call = Call { state, broker, command, request, progress, vhost: &request.vhost, timeout };

    let command_groups: Vec<Pin<Box<dyn Future<Output = Handled> + Send + '_>>> = vec![
        Box::pin(call.node()),
        Box::pin(call.cluster()),
        Box::pin(call.health()),
        Box::pin(call.users()),
        Box::pin(call.vhosts()),
        Box::pin(call.policies()),
        Box::pin(call.shovels()),
        Box::pin(call.standby()),
        Box::pin(call.topology()),
        Box::pin(call.jobs()),
        Box::pin(call.pruning()),
        Box::pin(call.streams()),
        Box::pin(call.replicas()),
        Box::pin(call.clients()),
        Box::pin(call.peer_parts()),
    ];
    for group in command_groups {
        if let Some(response) = group.await? {
            return Ok(response);
        }
    }

    // Each protocol brings the command that lists its connections.
    match crate::frontends::listings().find(|listing| listing.command == command) {
        Some(listing) => connections::list_protocol(broker, listing, timeout).await,
        None => Err(unavailable(format!("node {} does not support the command `{command}`", broker.name()))),
    }
}

/// The result of a command, or `Ok(None)` from a group that does not have it.
type Handled = management::Result<Option<Response>>;

/// A command with all that its handler may need.
#[derive(Clone, Copy)]
struct Call<'a> {
    state: &'a NodeState,
    broker: &'a Arc<Broker>,
    command: &'a str,
    request: &'a Request,
    progress: &'a Progress,
    vhost: &'a str,
    /// The longest wait for one queue or node.
    timeout: Duration,
}

impl Call<'_> {
    /// The node itself: its limits, metrics and maintenance mode.
    async fn node(self) -> Handled {
        let Call { state, broker, command, request, timeout, .. } = self;

        let outcome = match command {
            "set_vm_memory_high_watermark" => node::set_memory_limit(broker, request),
            "set_disk_free_limit" => node::set_disk_limit(broker, request).await,
            "memory_breakdown" => reply(management::node::memory_breakdown(state).await),
            "metrics" => text(management::metrics::render(state).await?.trim_end()),
            "list_quarantined" => rows(management::node::quarantined(broker)?),
            "erlang_cookie_hash" => node::secret_hash(broker),
            "message_size_stats" => listing(management::message_sizes::list(broker, timeout).await, "nodes"),
            "consume_event_stream" => {
                management::events::follow(broker, OPERATOR, request.non_empty("pattern").unwrap_or(".*"))
                    .map(Response::Text)
            }
            "drain" => reply(maintenance::drain(state, OPERATOR).await),
            "revive" => reply(maintenance::revive(state, OPERATOR).await),
            "suspend_listeners" => reply(maintenance::suspend_listeners(state, OPERATOR).await),
            "resume_listeners" => reply(maintenance::resume_listeners(state, OPERATOR).await),
            _ => return Ok(None),
        };
        outcome.map(Some)
    }

    /// Membership, metadata, definitions and feature flags.
    async fn cluster(self) -> Handled {
        let Call { state, broker, command, request, progress, .. } = self;
        let arg = |name: &str| request.text(name);

        let outcome = match command {
            "cluster_status" => reply(management::cluster::status(state).await),
            "set_cluster_name" => reply(management::cluster::set_name(broker, OPERATOR, arg("name")?).await),
            forget::COMMAND => cluster::forget(state, request, progress).await,
            "metadata" => metadata::show(broker, request).await,
            "list_history" => super::history::list(broker, request).await,
            "metadata_store_status" => rows(groups::metadata_status(broker).await),
            "export_definitions" => management::definitions::export(broker, OPERATOR, None).map(Response::Text),
            "import_definitions" => cluster::import_definitions(state, request, progress).await,
            "list_feature_flags" => rows(feature_flags::list(broker).await),
            "enable_feature_flag" => {
                let enable = feature_flags::enable(broker, OPERATOR, cluster::flags(request)?);
                value(json!({"warnings": migration::with_progress(broker, progress, enable).await?}))
            }
            "migration_status" => value(broker.legacy().migration_status().await),
            "purge_legacy_store" => listing(migration::purge(broker, OPERATOR).await?, "nodes"),
            // Not an option of `enable_feature_flag`: a node that ignored the option would enable the flag.
            wire::PLAN_FEATURE_FLAG => cluster::plan_flags(state, request).await,
            "feature_flag_status" => rows(feature_flags::status(broker, arg("name")?)),
            "list_deprecated_features" if request.flag("used") => rows(feature_flags::deprecated_in_use(broker).await),
            "list_deprecated_features" => rows(feature_flags::deprecated(broker).await),
            _ => return Ok(None),
        };
        outcome.map(Some)
    }

    /// Health checks.
    async fn health(self) -> Handled {
        let Call { state, broker, command, request, .. } = self;

        let outcome = match command {
            "alarms" | "check_alarms" | "check_local_alarms" => {
                value(json!({"alarms": management::cluster::alarms(broker)}))
            }
            "check_if_any_deprecated_features_are_used" => {
                value(json!({"deprecated_features": feature_flags::used_features(broker)}))
            }
            "check_health" => checks::findings(state, request).await,
            "check_virtual_hosts" => checks::virtual_hosts(state),
            "check_if_node_is_quorum_critical" => checks::quorum_critical(state).await,
            "await_online_synchronized_mirror" => checks::synchronized_mirror(state).await,
            "check_if_node_is_mirror_sync_critical" => checks::mirror_sync_critical(state).await,
            "await_online_quorum_plus_one" => checks::quorum_plus_one(state).await,
            "check_if_metadata_store_is_initialized" => checks::metadata_is_initialized(broker),
            "check_if_metadata_store_is_initialized_with_data" => checks::metadata_has_data(broker),
            "check_metadata_leader" => checks::metadata_leader(broker),
            "check_for_quorum_queues_without_an_elected_leader" => checks::leaders(state, request).await,
            "check_if_new_quorum_queue_replicas_have_finished_initial_sync" => checks::initial_sync(broker),
            "has_reached_target_cluster_size" => checks::has_reached_target_cluster_size(broker),
            _ => return Ok(None),
        };
        outcome.map(Some)
    }

    /// Users and permissions.
    async fn users(self) -> Handled {
        let Call { state, broker, command, request, vhost, .. } = self;
        let arg = |name: &str| request.text(name);

        let outcome = match command {
            "list_users" => rows(management::access::users(broker)?),
            "add_user" if crate::bitnami::has_made(&state.configuration, broker, arg("user")?) => {
                reply(broker.accounts().set_password(OPERATOR, arg("user")?, access::password(request)?).await)
            }
            "delete_user" if crate::bitnami::has_replaced(&state.configuration, broker, arg("user")?) => done(),
            "add_user" => reply(broker.accounts().add_user(OPERATOR, arg("user")?, access::password(request)?).await),
            "change_password" => {
                reply(broker.accounts().set_password(OPERATOR, arg("user")?, access::password(request)?).await)
            }
            "clear_password" => reply(broker.accounts().set_password(OPERATOR, arg("user")?, Password::None).await),
            "delete_user" => reply(management::access::delete_user(broker, OPERATOR, arg("user")?).await),
            "authenticate_user" => access::authenticate(broker, request).await,
            "clear_auth_backend_cache" => access::clear_auth_cache(broker),
            "add_signing_key" => access::add_signing_key(broker, request),
            "set_user_tags" => {
                reply(broker.accounts().set_user_tags(OPERATOR, arg("user")?, &access::tags(request)).await)
            }
            "set_permissions" => reply(broker.accounts().set_permissions(OPERATOR, access::permission(request)?).await),
            "set_permissions_globally" => reply(
                management::access::set_permissions_globally(broker, OPERATOR, access::permission(request)?).await,
            ),
            "clear_permissions" => reply(broker.accounts().clear_permissions(OPERATOR, vhost, arg("user")?).await),
            "list_permissions" => rows(management::access::permissions(broker, Scope::Vhost(vhost))?),
            "list_user_permissions" => rows(management::access::permissions(broker, Scope::User(arg("user")?))?),
            "set_topic_permissions" => {
                reply(broker.accounts().set_topic_permissions(OPERATOR, access::topic_permission(request)?).await)
            }
            "clear_topic_permissions" => reply(
                broker
                    .accounts()
                    .clear_topic_permissions(OPERATOR, vhost, arg("user")?, request.optional("exchange"))
                    .await,
            ),
            "list_topic_permissions" => rows(management::access::topic_permissions(broker, Scope::Vhost(vhost))?),
            "list_user_topic_permissions" => {
                rows(management::access::topic_permissions(broker, Scope::User(arg("user")?))?)
            }
            "set_user_limits" => reply(
                broker.parameters().set_user_limits(OPERATOR, arg("user")?, &request.document("definition")?).await,
            ),
            "clear_user_limits" => {
                reply(broker.parameters().clear_user_limits(OPERATOR, arg("user")?, arg("limit")?).await)
            }
            "list_user_limits" => policies::list_user_limits(broker, request),
            _ => return Ok(None),
        };
        outcome.map(Some)
    }

    /// Virtual hosts.
    async fn vhosts(self) -> Handled {
        let Call { broker, command, request, vhost, .. } = self;
        let arg = |name: &str| request.text(name);

        let outcome = match command {
            "list_vhosts" => rows(vhosts::list(broker)?),
            "add_vhost" => {
                reply(broker.accounts().add_vhost(OPERATOR, arg("name")?, &access::vhost_settings(request)?).await)
            }
            "update_vhost_metadata" => {
                reply(broker.accounts().update_vhost(OPERATOR, arg("name")?, &access::vhost_settings(request)?).await)
            }
            "set_vhost_tags" => access::set_vhost_tags(broker, request).await,
            "trace_on" => access::trace_vhost(broker, request, true).await,
            "trace_off" => access::trace_vhost(broker, request, false).await,
            "enable_vhost_deletion_protection" => access::protect_vhost(broker, request, true).await,
            "disable_vhost_deletion_protection" => access::protect_vhost(broker, request, false).await,
            "delete_vhost" => reply(vhosts::delete(broker, OPERATOR, arg("name")?).await),
            "reconcile_vhosts" => access::reconcile_vhosts(broker, request).await,
            "restart_vhost" => reply(broker.accounts().existing_vhost(vhost).map(drop)),
            "set_vhost_limits" => policies::set_vhost_limits(broker, request).await,
            "clear_vhost_limits" => policies::clear_vhost_limits(broker, request).await,
            "list_vhost_limits" => policies::list_vhost_limits(broker, request),
            _ => return Ok(None),
        };
        outcome.map(Some)
    }

    /// Policies and parameters.
    async fn policies(self) -> Handled {
        let Call { broker, command, request, vhost, .. } = self;
        let arg = |name: &str| request.text(name);

        let outcome = match command {
            "set_policy" => policies::set(broker, request, Kind::Policy).await,
            "clear_policy" => {
                reply(broker.parameters().clear_policy(OPERATOR, Kind::Policy, vhost, arg("name")?).await)
            }
            "list_policies" => {
                rows_with_json_text(management::policies::list(broker, vhost, Kind::Policy)?, "definition")
            }
            "list_policies_that_match" => policies::matching(broker, request),
            "set_operator_policy" => policies::set(broker, request, Kind::Operator).await,
            "clear_operator_policy" => {
                reply(broker.parameters().clear_policy(OPERATOR, Kind::Operator, vhost, arg("name")?).await)
            }
            "list_operator_policies" => {
                rows_with_json_text(management::policies::list(broker, vhost, Kind::Operator)?, "definition")
            }
            "set_parameter" => reply(
                broker
                    .parameters()
                    .set_parameter(OPERATOR, vhost, arg("component")?, arg("name")?, request.document("value")?)
                    .await,
            ),
            "clear_parameter" => {
                reply(broker.parameters().clear_parameter(OPERATOR, vhost, arg("component")?, arg("name")?).await)
            }
            "list_parameters" => rows_with_json_text(management::policies::parameters(broker, vhost)?, "value"),
            "set_global_parameter" => reply(
                broker.parameters().set_global_parameter(OPERATOR, arg("name")?, request.document("value")?).await,
            ),
            "clear_global_parameter" => reply(broker.parameters().clear_global_parameter(OPERATOR, arg("name")?).await),
            "list_global_parameters" => rows_with_json_text(management::policies::global_parameters(broker)?, "value"),
            _ => return Ok(None),
        };
        outcome.map(Some)
    }

    /// A warm standby.
    async fn standby(self) -> Handled {
        let Call { state, broker, command, request, .. } = self;

        let outcome = match command {
            "standby_follow" => standby::follow(broker, request).await,
            "standby_status" => standby::status(broker),
            "standby_promote" => standby::promote(state, request).await,
            _ => return Ok(None),
        };
        outcome.map(Some)
    }

    /// Shovels and federation.
    async fn shovels(self) -> Handled {
        let Call { broker, command, request, .. } = self;

        let outcome = match command {
            "shovel_status" => shovels::shovel_status(broker, request).await,
            "restart_shovel" => shovels::restart_shovel(broker, request).await,
            "delete_shovel" => shovels::delete_shovel(broker, request).await,
            "federation_status" => shovels::federation_status(broker, request).await,
            "restart_federation_link" => shovels::restart_link(broker, request).await,
            warren_shovel::COMMAND => reply(warren_shovel::serve(broker, request)),
            _ => return Ok(None),
        };
        outcome.map(Some)
    }

    /// Topology.
    async fn topology(self) -> Handled {
        let Call { state, broker, command, request, vhost, timeout, .. } = self;

        let outcome = match command {
            "list_exchanges" => rows(topology::exchanges_with_counts(broker, vhost).await?),
            "list_bindings" => rows(topology::bindings(broker, vhost)?),
            "list_queues" => queues::list(broker, request).await,
            "list_attention" => queues::attention(state, request).await,
            "list_unresponsive_queues" => rows(management::queues::unresponsive(broker, vhost, timeout).await?),
            "list_consumers" => listing(management::queues::consumers(broker, vhost, timeout).await?, "queues"),
            "purge_queue" => queues::purge(broker, request).await,
            "peek" => queues::peek(broker, request).await,
            "delete_queue" => queues::delete(broker, request).await,
            _ => return Ok(None),
        };
        outcome.map(Some)
    }

    /// Pauses and jobs.
    async fn jobs(self) -> Handled {
        let Call { broker, command, request, vhost, .. } = self;
        let arg = |name: &str| request.text(name);

        let outcome = match command {
            "pause" | "resume" => {
                reply(broker.topology().set_paused(OPERATOR, vhost, arg("queue")?, command == "pause").await)
            }
            "start_job" => reply(
                jobs::start(broker, OPERATOR, vhost, arg("queue")?, Spec::parse(request.document("spec")?)?).await,
            ),
            "get_job" => reply(jobs::find(broker, OPERATOR, vhost, arg("queue")?, request.optional("id")).await),
            "cancel_job" => reply(jobs::cancel(broker, OPERATOR, vhost, arg("queue")?, request.optional("id")).await),
            "list_jobs" => listing(jobs::list(broker, OPERATOR, vhost).await?, "nodes"),
            jobs::COMMAND => reply(jobs::serve(broker, request).await),
            _ => return Ok(None),
        };
        outcome.map(Some)
    }

    /// Deletions for `warren migrate`, which spare what is in use.
    async fn pruning(self) -> Handled {
        let Call { broker, command, request, vhost, timeout, .. } = self;
        let arg = |name: &str| request.text(name);

        let outcome = match command {
            "prune_queue" => reply(management::prune::queue(broker, OPERATOR, vhost, arg("name")?, timeout).await),
            "prune_exchange" => {
                reply(management::prune::exchange(broker, OPERATOR, vhost, arg("name")?, timeout).await)
            }
            "prune_binding" => reply(management::prune::binding(broker, OPERATOR, vhost, json!(request.args)).await),
            "prune_vhost" => reply(management::prune::vhost(broker, OPERATOR, arg("name")?).await),
            _ => return Ok(None),
        };
        outcome.map(Some)
    }

    /// Streams.
    async fn streams(self) -> Handled {
        let Call { broker, command, request, vhost, timeout, .. } = self;
        let arg = |name: &str| request.text(name);

        let outcome = match command {
            "stream_status" => streams::status(broker, request).await,
            "restart_stream" => streams::restart(broker, request).await,
            "list_lost_segments" => streams::lost(broker, request).await,
            "discard_lost_segments" => streams::discard_lost(broker, request).await,
            "add_super_stream" => streams::add_super(broker, request).await,
            "delete_super_stream" => streams::delete_super(broker, request).await,
            "list_stream_tracking" => streams::tracking(broker, request).await,
            "list_stream_connections" => streams::connections(broker, request).await,
            "list_stream_publishers" => streams::clients(broker, request, Side::Publishers).await,
            "list_stream_consumers" => streams::clients(broker, request, Side::Consumers).await,
            "list_stream_consumer_groups" => listing(consumer_groups::list(broker, vhost).await?, "nodes"),
            "list_stream_group_consumers" => {
                listing(consumer_groups::members(broker, vhost, arg("stream")?, arg("reference")?).await?, "nodes")
            }
            "activate_stream_consumer" => reply(
                consumer_groups::activate(broker, OPERATOR, vhost, arg("stream")?, arg("reference")?, timeout).await,
            ),
            "reset_offset" => streams::reset_offset(broker, request).await,
            _ => return Ok(None),
        };
        outcome.map(Some)
    }

    /// Replicas and leaders of queues.
    async fn replicas(self) -> Handled {
        let Call { broker, command, request, progress, vhost, timeout, .. } = self;
        let arg = |name: &str| request.text(name);
        let queue = || Ok::<_, management::Error>(broker.topology().existing_queue(vhost, arg("queue")?)?);

        let outcome = match command {
            "quorum_status" => queues::quorum_status(broker, &*queue()?, timeout).await,
            "add_member" | "add_replica" => {
                reply(members::add(broker, OPERATOR, &*queue()?, arg("member")?, queues::role(request)?).await)
            }
            "delete_member" | "delete_replica" => {
                reply(members::delete(broker, OPERATOR, &*queue()?, arg("member")?).await)
            }
            wire::PLAN_CONVERSION => queues::plan_conversion(broker, &*queue()?, request).await,
            "convert" => reply(queues::convert(broker, &*queue()?, request).await),
            "transfer_leadership" => {
                reply(members::transfer_leadership(broker, OPERATOR, &*queue()?, arg("member")?).await)
            }
            "reclaim_quorum_memory" => reply(members::reclaim_memory(broker, OPERATOR, &*queue()?).await),
            "grow" => queues::grow(broker, request, progress).await,
            "grow_to_count" => queues::grow_to_count(broker, request, progress).await,
            "shrink" => queues::shrink(broker, request, progress).await,
            "force_shrink" => queues::force_shrink(broker, request, progress).await,
            "force_checkpoint" => queues::force_checkpoint(broker, request, progress).await,
            "rebalance" => queues::rebalance(broker, request, arg("type")?, progress).await,
            "post_upgrade" => queues::rebalance(broker, request, "all", progress).await,
            "versions" => queues::versions(broker, request).await,
            _ => return Ok(None),
        };
        outcome.map(Some)
    }

    /// Connections, channels and logins.
    async fn clients(self) -> Handled {
        let Call { broker, command, request, timeout, .. } = self;

        let outcome = match command {
            "list_connections" => connections::list(broker, timeout).await,
            "list_channels" => listing(management::connections::channels(broker, timeout).await, "nodes"),
            "list_node_auth_attempt_stats" if request.flag("by-source") => rows(management::logins::by_source(broker)),
            "list_node_auth_attempt_stats" => rows(management::logins::by_protocol(broker)),
            "close_connection" => connections::close(broker, request).await,
            "close_all_connections" => connections::close_all(broker, request).await,
            "close_all_user_connections" => connections::close_all_of_user(broker, request).await,
            _ => return Ok(None),
        };
        outcome.map(Some)
    }

    /// This node's part of a peer's cluster-wide operation.
    async fn peer_parts(self) -> Handled {
        let Call { state, broker, command, request, .. } = self;
        let arg = |name: &str| request.text(name);

        let outcome = match command {
            wire::LOCAL_CONNECTIONS => rows(management::connections::local(broker)),
            wire::LOCAL_STATS => rows(management::stats::for_peer(state, request).await?),
            wire::LOCAL_HISTORY => rows(management::history::for_peer(broker, request).await?),
            wire::LOCAL_PEEK => rows(management::messages::peek_for_peer(broker, request).await?),
            wire::LOCAL_MESSAGE_SIZES => value(management::message_sizes::local(broker)),
            wire::LOCAL_RESET_HISTORY => {
                broker.stats().reset_history();
                done()
            }
            wire::LOCAL_RESET_LOGINS | "reset_node_auth_attempt_metrics" => {
                management::logins::reset(broker);
                done()
            }
            wire::LOCAL_LOGIN_SOURCES => value(management::logins::by_source(broker)),
            wire::LOCAL_CHANNELS => rows(management::connections::local_channels(broker)),
            wire::LOCAL_CLOSE => reply(management::connections::close_for_peer(broker, request)),
            wire::LOCAL_GROUPS => rows(groups::local_replicas(broker, request)),
            wire::LOCAL_MEMBER => rows(groups::local_member(broker, GroupId(request.integer("group")?))),
            wire::LOCAL_CHECKPOINT => reply(members::snapshot_local(broker, GroupId(request.integer("group")?))),
            wire::LOCAL_PURGE_LEGACY_STORE => value(broker.legacy().purge_legacy_store().await?),
            wire::LOCAL_SEES => value(forget::sees(broker, arg("member")?).await),
            _ => return Ok(None),
        };
        outcome.map(Some)
    }
}
