//! Property and SQL filters (AMQP Filter Expressions 1.0), and JMS selectors. All compile to one expression tree.

mod expression;
mod field;
mod lexer;
mod like;
mod parser;
mod property;
mod selector;
#[cfg(test)]
mod tests;
mod wildcards;

use super::{Map, Sections};
use expression::Expression;
pub use selector::{Selector, SelectorError};

/// Why a filter is invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct FilterError(pub &'static str);

/// A condition on a message.
#[derive(Debug, Clone)]
pub struct Filter(Expression);

impl Filter {
    /// Parses an `amqp:sql-filter`.
    pub fn sql(text: &str) -> Result<Self, FilterError> {
        parser::parse(lexer::tokens(text)?).map(Filter)
    }

    /// Compiles an `amqp:properties-filter`.
    pub fn properties(wanted: Map<'_>) -> Result<Self, FilterError> {
        property::compile(wanted, property::standard).map(Filter)
    }

    /// Compiles an `amqp:application-properties-filter`.
    pub fn application_properties(wanted: Map<'_>) -> Result<Self, FilterError> {
        property::compile(wanted, property::application).map(Filter)
    }

    /// Whether the message satisfies it. `now_ms` is the value of `UTC()`.
    pub fn matches(&self, message: &Sections<'_>, now_ms: u64) -> bool {
        self.0.evaluate(message, now_ms).truth() == Some(true)
    }
}
