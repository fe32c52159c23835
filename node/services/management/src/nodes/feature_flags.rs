//! Feature flags and deprecated features.

use serde::Serialize;
use warren_broker::Broker;
use warren_broker::feature_flags::catalogue::features::CLASSIC_QUEUE_MIRRORING;
use warren_broker::feature_flags::registry::Phase;
use warren_broker::feature_flags::{EnableError, Skipped, controller};
use warren_broker::policy::uses_mirroring;

use crate::{Actor, Code, Error, Result};

/// A feature flag.
#[derive(Debug, Clone, Serialize)]
#[allow(missing_docs, reason = "fields have RabbitMQ's names and meanings")]
pub struct FlagInfo {
    pub name: String,
    pub state: &'static str,
    pub stability: &'static str,
    pub require_level: &'static str,
    pub experiment_level: &'static str,
    pub callbacks: Vec<String>,
    pub provided_by: String,
    pub desc: String,
    pub doc_url: String,
}

/// A deprecated feature.
#[derive(Debug, Clone, Serialize)]
#[allow(missing_docs, reason = "fields have RabbitMQ's names and meanings")]
pub struct DeprecatedInfo {
    pub name: String,
    pub deprecation_phase: &'static str,
    /// `permitted` or `denied`.
    pub state: &'static str,
    pub provided_by: String,
    pub desc: String,
    pub doc_url: String,
}

/// What enabling a flag would do on one node.
#[derive(Debug, Clone, Serialize)]
pub struct PlannedStep {
    /// The flag, or one that it depends on.
    pub name: String,
    /// The node.
    pub node: String,
    /// The callbacks that would run.
    pub callbacks: Vec<String>,
}

/// The current step of enabling a flag on one node.
#[derive(Debug, Clone, Serialize)]
pub struct CurrentStep {
    /// The node.
    pub node: String,
    /// The step's name.
    pub step: &'static str,
}

/// Which flags to enable.
#[derive(Debug, Clone, Copy)]
pub enum Selection<'a> {
    /// All stable flags.
    AllStable,
    /// One flag, unless it is experimental.
    Stable(&'a str),
    /// One flag, even if it is experimental.
    OptIn(&'a str),
}

/// All feature flags.
#[warren_env::boxed]
pub async fn list(broker: &Broker) -> Vec<FlagInfo> {
    let states = broker.feature_flags().states().await;
    let flags = states.into_iter().filter(|(flag, _)| !flag.is_deprecated()).map(|(flag, state)| FlagInfo {
        state,
        stability: flag.stability.word(),
        require_level: flag.require_word(),
        experiment_level: flag.experiment_word(),
        name: flag.name,
        callbacks: flag.callbacks,
        provided_by: flag.provided_by,
        desc: flag.desc,
        doc_url: flag.doc_url,
    });
    flags.collect()
}

/// All deprecated features.
#[warren_env::boxed]
pub async fn deprecated(broker: &Broker) -> Vec<DeprecatedInfo> {
    let features = broker.feature_flags().states().await.into_iter().filter_map(|(feature, state)| {
        let (phase, is_denied) = if feature.name == CLASSIC_QUEUE_MIRRORING {
            // Ignore the state of the mirroring flag: it is enabled in every cluster, because `khepri_db` depends on
            // it.
            (Phase::PermittedByDefault, !broker.feature_flags().permits_mirroring())
        } else {
            // Enabling a deprecated feature's flag denies the feature.
            (feature.phase?, state == "enabled")
        };
        Some(DeprecatedInfo {
            name: feature.name,
            deprecation_phase: phase.word(),
            state: if is_denied { "denied" } else { "permitted" },
            provided_by: feature.provided_by,
            desc: feature.desc,
            doc_url: feature.doc_url,
        })
    });
    features.collect()
}

/// The names of the deprecated features that are in use.
pub fn used_features(broker: &Broker) -> Vec<String> {
    let mut used = broker.feature_flags().used_features();
    // Detect mirroring here and not in the feature flags. Its flag is always enabled, and a node refuses to start if
    // the flags find such a deprecated feature in use.
    let view = broker.metadata().projections().load();
    // Only policies count. The replicas that queues have by default are not deprecated.
    let mut vhosts = view.vhosts().filter_map(|vhost| view.vhost(&vhost.name));
    if vhosts.any(|vhost| vhost.policies().with_ha_mode().any(uses_mirroring)) {
        used.push(CLASSIC_QUEUE_MIRRORING.to_owned());
        used.sort();
    }
    used
}

/// The deprecated features that are in use.
#[warren_env::boxed]
pub async fn deprecated_in_use(broker: &Broker) -> Vec<DeprecatedInfo> {
    let used = used_features(broker);
    deprecated(broker).await.into_iter().filter(|feature| used.contains(&feature.name)).collect()
}

/// Enables flags on all nodes. Returns a warning for each that [`Selection::AllStable`] skipped.
#[warren_env::boxed]
pub async fn enable(broker: &Broker, actor: &Actor, selection: Selection<'_>) -> Result<Vec<String>> {
    actor.require_administrator()?;
    let flags = broker.feature_flags();
    let result = match selection {
        Selection::AllStable => flags.enable_all().await.map(|skipped| skipped.iter().map(warning).collect()),
        Selection::Stable(name) => flags.enable(name, false).await.map(|()| Vec::new()),
        Selection::OptIn(name) => flags.enable(name, true).await.map(|()| Vec::new()),
    };
    result.map_err(|error| classify(broker, selection, &error))
}

/// What [`enable`] would do.
#[warren_env::boxed]
pub async fn plan(broker: &Broker, selection: Selection<'_>) -> Result<Vec<PlannedStep>> {
    let flags = broker.feature_flags();
    let plan = match selection {
        Selection::AllStable => flags.plan_all().await,
        Selection::Stable(name) => flags.plan(name, false).await,
        Selection::OptIn(name) => flags.plan(name, true).await,
    };
    let mut steps = Vec::new();
    for planned in plan.map_err(|error| classify(broker, selection, &error))? {
        let step = |node| PlannedStep { name: planned.flag.clone(), node, callbacks: planned.callbacks.clone() };
        steps.extend(planned.nodes.into_iter().map(step));
    }
    Ok(steps)
}

/// The warnings that [`enable`] would return.
#[warren_env::boxed]
pub async fn planned_warnings(broker: &Broker, selection: Selection<'_>) -> Vec<String> {
    if !matches!(selection, Selection::AllStable) {
        return Vec::new();
    }
    controller::skipped(&broker.feature_flags().inventories().await).iter().map(warning).collect()
}

fn warning(Skipped { flag, nodes }: &Skipped) -> String {
    let nodes = nodes.join(", ");
    format!("feature flag '{flag}' is skipped: it is not supported by {nodes}. Enable it once all nodes are upgraded")
}

/// The progress of enabling a flag; empty unless this node is coordinating it now.
pub fn status(broker: &Broker, name: &str) -> Vec<CurrentStep> {
    let progress = broker.feature_flags().controller().progress().filter(|progress| progress.flag == name);
    let Some(progress) = progress else { return Vec::new() };
    progress.nodes.into_iter().map(|node| CurrentStep { node, step: progress.step }).collect()
}

fn classify(broker: &Broker, selection: Selection<'_>, error: &EnableError) -> Error {
    let name = match selection {
        Selection::AllStable => "all",
        Selection::Stable(name) | Selection::OptIn(name) => name,
    };
    match error {
        EnableError::Experimental(name) => {
            let text =
                format!("Feature flag {name} is experimental. If you understand the risk, use --opt-in to enable it");
            Error::new(Code::Invalid, text)
        }
        EnableError::Unsupported { nodes, .. } => {
            let node = nodes.first().map_or(broker.name(), String::as_str);
            let text = format!("The feature flag \"{name}\" is not supported by node {node}: {error}");
            Error::new(Code::NotFound, text)
        }
        error => Error::new(Code::Unavailable, error.to_string()),
    }
}
