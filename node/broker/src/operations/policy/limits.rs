//! Validating and storing the limits of users and vhosts.

use serde_json::Value;
use warren_cluster::events::Attributed;
use warren_cluster::metadata::WriteError;
use warren_metastore::records::{Parameter, Unknown, User, Vhost};
use warren_metastore::tree::MetaError;
use warren_policy::term;

use super::{LIMITS, MAX_CHANNELS, MAX_CONNECTIONS, MAX_QUEUES, Parameters, SetError, VHOST_LIMITS, unrecognised};
use crate::operations::Actor;
use crate::operations::rules::ATTEMPTS;
use crate::quota::MAX_BYTES;

/// The name that stands for all of a user's limits in `clear_user_limits`.
const ALL: &str = "all";

impl Parameters {
    /// Sets the limits that the object names, and leaves a user's others as they are.
    #[warren_env::boxed]
    pub async fn set_user_limits(&self, actor: &Actor, name: &str, value: &Value) -> Result<(), SetError> {
        actor.require_administrator()?;
        let limits = limits(name, value, &[MAX_CONNECTIONS, MAX_CHANNELS])?;
        let limit = |key: &str, old: Option<i64>| limits.get(key).and_then(Value::as_i64).or(old);
        self.change_user(name, |user| {
            user.max_connections = limit(MAX_CONNECTIONS, user.max_connections);
            user.max_channels = limit(MAX_CHANNELS, user.max_channels);
        })
        .by(actor.name())
        .await
    }

    /// Takes a user's limit away: `max-connections`, `max-channels` or `all`.
    #[warren_env::boxed]
    pub async fn clear_user_limits(&self, actor: &Actor, name: &str, limit: &str) -> Result<(), SetError> {
        actor.require_administrator()?;
        if ![MAX_CONNECTIONS, MAX_CHANNELS, ALL].contains(&limit) {
            let fault = format!(
                "'{limit}' is no limit of users: there are {MAX_CONNECTIONS} and {MAX_CHANNELS}, and '{ALL}' for both"
            );
            return Err(SetError::Invalid(vec![fault]));
        }

        self.change_user(name, |user| {
            if limit != MAX_CHANNELS {
                user.max_connections = None;
            }
            if limit != MAX_CONNECTIONS {
                user.max_channels = None;
            }
        })
        .by(actor.name())
        .await
    }

    async fn change_user(&self, name: &str, change: impl Fn(&mut User)) -> Result<(), SetError> {
        let mut attempts = 0;
        loop {
            attempts += 1;
            let stored = self.metadata.user(name).ok_or_else(|| SetError::NoSuchUser(name.to_owned()))?;
            let mut user = stored.record.clone();
            change(&mut user);
            match self.metadata.write(user.update(stored.mod_revision)).await {
                Ok(_) => return Ok(()),
                Err(WriteError::Refused(MetaError::MismatchingNode { .. })) if attempts < ATTEMPTS => {}
                Err(error) => return Err(SetError::Write(error)),
            }
        }
    }

    /// Stores the limits twice: in the vhost's record, where they are enforced, and as the parameter that listings
    /// show. The quota of bytes is only in the parameter.
    pub(super) async fn write_limits(
        &self,
        name: &str,
        value: Option<Value>,
        limits: VhostLimits,
    ) -> Result<(), SetError> {
        let VhostLimits { max_connections, max_queues } = limits;
        let parameter = match value {
            Some(value) => Parameter {
                vhost: name.into(),
                component: VHOST_LIMITS.into(),
                name: LIMITS.into(),
                value,
                unknown: Unknown::default(),
            }
            .set(),
            None => Parameter::clear(name, VHOST_LIMITS, LIMITS),
        };

        let mut attempts = 0;
        loop {
            attempts += 1;
            let stored = self.metadata.vhost(name).ok_or_else(|| SetError::NoSuchVhost(name.to_owned()))?;
            let vhost = Vhost { max_connections, max_queues, ..stored.record.clone() };
            match self.metadata.write(vhost.update(stored.mod_revision).and(parameter.clone())).await {
                Ok(_) => return Ok(()),
                Err(WriteError::Refused(MetaError::MismatchingNode { .. })) if attempts < ATTEMPTS => {}
                Err(error) => return Err(SetError::of_write(error, name)),
            }
        }
    }
}

/// The limits of a vhost, as its record has them.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct VhostLimits {
    max_connections: Option<i64>,
    max_queues: Option<i64>,
}

/// The limits that the parameter sets.
pub(super) fn vhost_limits(name: &str, value: &Value) -> Result<VhostLimits, SetError> {
    if name != LIMITS {
        let fault = format!("the limits of a virtual host are called '{LIMITS}', not '{name}'");
        return Err(SetError::Invalid(vec![fault]));
    }
    let limits = limits(name, value, &[MAX_CONNECTIONS, MAX_QUEUES, MAX_BYTES])?;
    let limit = |key: &str| limits.get(key).and_then(Value::as_i64);
    Ok(VhostLimits { max_connections: limit(MAX_CONNECTIONS), max_queues: limit(MAX_QUEUES) })
}

/// An object of limits: numbers with known names.
pub(crate) fn limits<'v>(
    name: &str,
    value: &'v Value,
    known: &[&str],
) -> Result<&'v serde_json::Map<String, Value>, SetError> {
    let Value::Object(limits) = value else {
        return Err(SetError::Invalid(vec![format!("{name} not a list {}", term(value))]));
    };
    let mut faults: Vec<String> = unrecognised(name, limits, known).into_iter().collect();
    for (key, limit) in limits.iter().filter(|(_, limit)| limit.as_i64().is_none()) {
        faults.push(format!("{key} should be a number, actually was {}", term(limit)));
    }
    if faults.is_empty() { Ok(limits) } else { Err(SetError::Invalid(faults)) }
}

/// Runs the checks of [`Parameters::set_user_limits`] that need no cluster.
pub fn validate_user_limits(name: &str, value: &Value) -> Result<(), SetError> {
    limits(name, value, &[MAX_CONNECTIONS, MAX_CHANNELS]).map(drop)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn limits_of_a_vhost_are_numbers_and_known() {
        let limits = vhost_limits("limits", &json!({"max-queues": 5, "max-connections": -1})).unwrap();
        assert_eq!((limits.max_queues, limits.max_connections), (Some(5), Some(-1)));
        assert_eq!(vhost_limits("limits", &json!({})).unwrap().max_queues, None);
        for (name, wrong) in [
            ("limits", json!({"max-queues": "5"})),
            ("limits", json!({"max-channels": 5})),
            ("limits", json!({"max-connections": 5.5})),
            ("limits", json!(5)),
            ("other", json!({"max-queues": 5})),
        ] {
            assert!(vhost_limits(name, &wrong).is_err(), "{wrong}");
        }
    }
}
