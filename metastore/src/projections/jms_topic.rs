//! `x-jms-topic` exchanges: each binding's selector against message headers. Keys play no part.

use warren_proto::amqp10::filter::{Selector, SelectorError};
use warren_proto::table::TableRef;

use super::headers::{Condition, HeaderLookup};

/// The selector in the arguments of a binding.
pub fn binding_selector(arguments: TableRef<'_>) -> Result<Selector, SelectorError> {
    let text = arguments.get("rjms_erlang_selector").and_then(|value| std::str::from_utf8(value.as_long_str()?).ok());
    Selector::parse(text.ok_or(SelectorError::Missing)?)
}

/// A selector that cannot be read matches nothing.
impl Condition for Option<Selector> {
    fn of(arguments: &[u8]) -> Self {
        binding_selector(TableRef::new(arguments)).ok()
    }

    fn matches(&self, headers: &dyn HeaderLookup) -> bool {
        self.as_ref().is_some_and(|selector| selector.matches(|name| headers.header(name)))
    }
}
