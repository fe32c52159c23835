//! The part of a setting's row that describes its queue argument.

/// How a declare gives a setting.
#[derive(Debug, Clone, Copy)]
pub struct Argument {
    /// The name, with its `x-`.
    pub name: &'static str,
    /// How a wrong value is reported.
    pub refusal: Refusal,
    /// False if RabbitMQ accepts the argument for every queue type, and does not compare it in a repeated declare.
    pub is_compared: bool,
    /// False if RabbitMQ stores any value. A wrong value then only causes a warning.
    pub is_validated: bool,
    /// An operator may change the argument while its queue runs.
    pub is_changeable: bool,
}

/// The reason that a declare with a wrong value is given. The forms are RabbitMQ's, which programs may match on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Refusal {
    /// A term that names the fault, such as `{value_negative,-1}` or `{unacceptable_type,long}`.
    Term,
    /// Like `Term`, but with `value_non_positive` for zero and for negative numbers.
    NonPositive,
    /// This text for a wrong value of the right type, and a term for a value of another type.
    WrongValue(&'static str),
    /// This text for any fault.
    Always(&'static str),
}

/// How a queue type takes an argument.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Support {
    /// The argument takes effect.
    Yes,
    /// It is accepted and does nothing, as in RabbitMQ.
    Ignored,
    /// It belongs to other queue types.
    No,
}

pub(super) const fn argument(name: &'static str) -> Argument {
    Argument { name, refusal: Refusal::Term, is_compared: true, is_validated: true, is_changeable: false }
}

impl Argument {
    pub(super) const fn refusal(self, refusal: Refusal) -> Self {
        Argument { refusal, ..self }
    }

    pub(super) const fn uncompared(self) -> Self {
        Argument { is_compared: false, ..self }
    }

    pub(super) const fn unvalidated(self) -> Self {
        Argument { is_validated: false, ..self }
    }

    pub(super) const fn changeable(self) -> Self {
        Argument { is_changeable: true, ..self }
    }
}
