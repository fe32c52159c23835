//! `amqp_client.ssl_options` and `amqp10_client.ssl_options`, for shovels and federation links.

use warren_net::{TlsConnector, TlsOptions};

use super::keys::Draft;
use super::value::ValueError;
use super::{Origin, Problem, tls};

/// Sets an option, given the client's name and the parts after `ssl_options`.
pub(super) fn option(draft: &mut Draft, parts: &[&str], text: &str) -> Result<(), ValueError> {
    let (&client, key) = parts.split_first().ok_or(ValueError::UnknownKey)?;
    draft.no_effect = tls::set_option(draft.outgoing_tls.entry(client.to_owned()).or_default(), key, text)?;
    let shovel = &mut draft.settings.shovel;
    let defaults = if client == "amqp10_client" { &mut shovel.amqp10_tls } else { &mut shovel.amqp091_tls };
    match draft.no_effect {
        None => defaults.0.insert(key.join("."), text.to_owned()),
        Some(_) => defaults.0.remove(&key.join(".")),
    };
    Ok(())
}

/// Loads the options once. A list without a supported entry must stop the boot: it would restrict nothing.
pub(super) fn check(client: &str, options: &TlsOptions) -> Option<Problem> {
    let error = TlsConnector::new(options).err()?;
    Some(Problem::new(Origin::File("configuration".into()), format!("{client}.ssl_options: {error}")))
}
