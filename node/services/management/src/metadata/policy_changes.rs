//! Sets and clears policies and operator policies, unless that would lose messages.

use warren_broker::Broker;
pub use warren_broker::changes::PolicyEdit;
use warren_broker::changes::{Mode, Tense};
use warren_broker::operations::policy::{PolicySpec, SetError};
use warren_broker::policy::Kind;

use crate::health::quoted;
use crate::plans::Report;
use crate::{Actor, Error, Result};

/// Makes the edit unless its plan is refused. Returns a line for each loss that was forced.
#[warren_env::boxed]
pub async fn apply(
    broker: &Broker,
    actor: &Actor,
    kind: Kind,
    edit: PolicyEdit,
    is_forced: bool,
) -> Result<Vec<String>> {
    let command = command(kind, &edit);
    match broker.change_policy(actor, kind, edit, Mode::of(false, is_forced)).await {
        Ok(plan) => Ok(plan.losses(Tense::Past)),
        Err(SetError::Refused(refusal)) => Err(Error::refused(&refusal, &command)),
        Err(error) => Err(error.into()),
    }
}

/// The dry run of [`apply`].
#[warren_env::boxed]
pub async fn plan(broker: &Broker, actor: &Actor, kind: Kind, edit: PolicyEdit, is_forced: bool) -> Result<Report> {
    let command = command(kind, &edit);
    let plan = broker.change_policy(actor, kind, edit, Mode::DryRun).await?;
    Ok(warren_env::blocking::in_place(|| Report::new(&plan, is_forced, &command)))
}

/// The command line that makes the edit. A refusal names it, since tools such as Terraform cannot force a change.
fn command(kind: Kind, edit: &PolicyEdit) -> String {
    let noun = if kind == Kind::Operator { "operator_policy" } else { "policy" };
    match edit {
        PolicyEdit::Set(PolicySpec { vhost, name, pattern, apply_to, priority, definition }) => {
            let [vhost, name, pattern, definition] =
                [vhost, name, pattern, &definition.to_string()].map(|word| quoted(word));
            format!(
                "warren ctl set_{noun} -p {vhost} {name} {pattern} {definition} --apply-to {apply_to} --priority={priority}"
            )
        }
        PolicyEdit::Clear { vhost, name } => format!("warren ctl clear_{noun} -p {} {}", quoted(vhost), quoted(name)),
    }
}
