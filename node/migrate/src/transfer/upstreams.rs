//! Disabling and restoring upstreams. A disabled one is saved as a global parameter, where no policy can select it.
//! Each move writes, reads back and only then deletes, so a definition always exists in at least one place.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use serde_json::Value;

use super::options::{Options, Prefer};
use crate::api::{Api, Name, UPSTREAM, name_of, parameter, path, text};
use crate::error::{Error, Result};

const SAVED: &str = "warren-transfer-saved.";
/// The suffix under which shell scripts for this job keep an upstream.
pub const SCRIPT_COPY: &str = "-to-restore";

/// The places that hold an upstream's definition.
#[derive(Default)]
pub struct Upstream {
    pub live: Option<Value>,
    saved: Option<Value>,
    script_copy: Option<Value>,
}

fn saved_path((vhost, name): &Name) -> String {
    path(&["global-parameters", &format!("{SAVED}{}.{}", BASE64.encode(vhost), BASE64.encode(name))])
}

fn saved_name(global: &Value) -> Option<Name> {
    let (vhost, name) = text(global, "name").strip_prefix(SAVED)?.split_once('.')?;
    let decode = |text: &str| String::from_utf8(BASE64.decode(text).ok()?).ok();
    decode(vhost).zip(decode(name))
}

pub fn read(api: &Api, parameters: &[Value], options: &Options) -> Result<BTreeMap<Name, Upstream>> {
    let mut all = BTreeMap::<Name, Upstream>::new();
    for parameter in parameters.iter().filter(|parameter| parameter["component"] == UPSTREAM) {
        let ((vhost, name), value) = (name_of(parameter), Some(parameter["value"].clone()));
        match name.strip_suffix(SCRIPT_COPY).filter(|_| options.adopt_script_copies) {
            Some(original) => all.entry((vhost, original.to_owned())).or_default().script_copy = value,
            None => all.entry((vhost, name)).or_default().live = value,
        }
    }
    for global in api.list("global-parameters")? {
        if let Some(name) = saved_name(&global) {
            all.entry(name).or_default().saved = Some(global["value"].clone());
        }
    }
    all.retain(|(vhost, _), _| options.covers(vhost));
    Ok(all)
}

impl Upstream {
    pub fn copy(&self) -> Option<&Value> {
        self.saved.as_ref().or(self.script_copy.as_ref())
    }

    pub fn is_disabled(&self) -> bool {
        self.live.is_none() && self.script_copy.is_none()
    }

    /// The definition to keep.
    pub fn definition(&self, name: &Name, prefer: Option<Prefer>) -> Result<&Value> {
        match (self.live.as_ref(), self.copy(), prefer) {
            (Some(live), Some(copy), None) if live != copy => {
                Err(Error::UpstreamConflict { upstream: name.clone(), copy: saved_path(name) })
            }
            (_, Some(copy), Some(Prefer::Copy)) => Ok(copy),
            (live, copy, _) => Ok(live.or(copy).unwrap_or(&Value::Null)),
        }
    }

    pub fn disable(&self, api: &Api, name: &Name, prefer: Option<Prefer>) -> Result<()> {
        api.set_verified(&saved_path(name), self.definition(name, prefer)?)?;
        self.delete_script_copy(api, name)?;
        api.delete(&parameter(UPSTREAM, name))
    }

    pub fn restore(&self, api: &Api, name: &Name, prefer: Option<Prefer>) -> Result<()> {
        api.set_verified(&parameter(UPSTREAM, name), self.definition(name, prefer)?)?;
        self.delete_script_copy(api, name)?;
        api.delete(&saved_path(name))
    }

    fn delete_script_copy(&self, api: &Api, (vhost, name): &Name) -> Result<()> {
        if self.script_copy.is_some() {
            api.delete(&parameter(UPSTREAM, &(vhost.clone(), format!("{name}{SCRIPT_COPY}"))))?;
        }
        Ok(())
    }
}
