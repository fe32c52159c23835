//! `credential_validator.*` and `password_hashing_module`.

use warren_broker::PasswordPolicy;
use warren_metastore::projections::ResourcePattern;
use warren_metastore::records::HashingAlgorithm;

use super::keys::Draft;
use super::settings::Settings;
use super::value::ValueError;
use super::{Origin, Problem, value};

#[derive(Clone, Copy, Debug)]
enum Backend {
    AcceptEverything,
    MinLength,
    Regexp,
}

/// The `credential_validator` keys that have been read.
#[derive(Debug, Default)]
pub struct Validator {
    backend: Option<Backend>,
    min_length: Option<usize>,
    regexp: Option<String>,
}

impl Validator {
    /// Applies a line.
    pub fn set(&mut self, key: &[&str], text: &str) -> Result<(), ValueError> {
        let backends = [
            ("rabbit_credential_validator_accept_everything", Backend::AcceptEverything),
            ("rabbit_credential_validator_min_password_length", Backend::MinLength),
            ("rabbit_credential_validator_password_regexp", Backend::Regexp),
        ];
        match key {
            ["min_length"] => self.min_length = Some(value::integer(text, 0..=65_535)? as usize),
            ["regexp"] => match ResourcePattern::fault(text) {
                Some(fault) => return Err(ValueError::InvalidPasswordPattern { fault }),
                None => self.regexp = Some(text.to_owned()),
            },
            _ => self.backend = Some(value::word(text, &backends)?),
        }
        Ok(())
    }

    /// Every rule that is set applies, whichever backend is named.
    pub fn finish(self, settings: &mut Settings, problems: &mut Vec<Problem>) {
        let hashing = settings.passwords.hashing;
        let mut problem = |text: String| problems.push(Problem::new(Origin::File("configuration".into()), text));
        let default_length = match self.backend {
            Some(Backend::AcceptEverything) => return,
            Some(Backend::Regexp) if self.regexp.is_none() => {
                return problem("credential_validator.regexp is not set".to_owned());
            }
            Some(Backend::MinLength) => 5,
            Some(Backend::Regexp) | None => 0,
        };
        settings.passwords =
            PasswordPolicy { hashing, min_length: self.min_length.unwrap_or(default_length), pattern: self.regexp };
        for user in &settings.defaults.new_vhosts.users {
            if let Some(Err(why)) = user.password.as_ref().map(|password| settings.passwords.check(password)) {
                problem(format!("default_users.{}.password: {why}", user.name));
            }
        }
    }
}

pub(super) fn hashing(draft: &mut Draft, _: &[&str], text: &str) -> Result<(), ValueError> {
    let known: Vec<_> = HashingAlgorithm::KNOWN.iter().map(|algorithm| (algorithm.name(), *algorithm)).collect();
    match value::word(text, &known)? {
        HashingAlgorithm::Md5 => draft.no_effect = Some("MD5 hashes are verified, but never created"),
        algorithm => draft.settings.passwords.hashing = algorithm,
    }
    Ok(())
}
