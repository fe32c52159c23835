//! The part of a setting's row that describes its policy key.

use super::{Target, Values};

/// How a policy gives a setting.
#[derive(Debug, Clone, Copy)]
pub struct Key {
    /// The name in a policy's definition.
    pub name: &'static str,
    /// Completes the error message "VALUE is not a valid ...".
    pub noun: &'static str,
    /// The valid values, where RabbitMQ allows a policy more than it allows an argument.
    pub wider_values: Option<Values>,
    /// How the key merges, if operator policies may have it.
    pub operator: Option<Merge>,
    /// A policy with this key does not apply at all to queues of the types that lack the setting.
    pub is_selective: bool,
    /// The types that take the setting from a policy, but not as an argument.
    pub(super) also_for: &'static [Target],
}

/// How an operator policy's value goes together with a policy's.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Merge {
    /// The lower number counts.
    Least,
    /// The higher number counts.
    Most,
    /// The operator's value counts.
    Operators,
    /// The lower limit counts, where a negative one means no limit.
    DeliveryLimit,
}

pub(super) const fn key(name: &'static str, noun: &'static str) -> Key {
    Key { name, noun, wider_values: None, operator: None, is_selective: false, also_for: &[] }
}

impl Key {
    pub(super) const fn values(self, values: Values) -> Self {
        Key { wider_values: Some(values), ..self }
    }

    pub(super) const fn operator(self, merge: Merge) -> Self {
        Key { operator: Some(merge), ..self }
    }

    pub(super) const fn selective(self) -> Self {
        Key { is_selective: true, ..self }
    }

    pub(super) const fn also_for(self, also_for: &'static [Target]) -> Self {
        Key { also_for, ..self }
    }
}
