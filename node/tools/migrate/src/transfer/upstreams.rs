//! Disabling and restoring upstreams. A disabled upstream is saved in an upstream set that no policy selects. That
//! protects its credentials: a set has the same readers as the upstream, whereas every policymaker can read a global
//! parameter. Each move writes, reads back and only then deletes, so a definition always exists in at least one place.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use serde_json::{Value, json};

use super::options::{Options, Prefer};
use crate::api::{Api, Name, UPSTREAM, UPSTREAM_SET, name_of, parameter, path, text};
use crate::error::{Error, Result};

pub const SAVED: &str = "warren-transfer-saved.";
/// The suffix under which shell scripts for this job keep an upstream.
pub const SCRIPT_COPY: &str = "-to-restore";

/// The places that hold an upstream's definition.
#[derive(Default)]
pub struct Upstream {
    pub live: Option<Value>,
    saved: Option<Value>,
    /// Saved as a global parameter, by release 0.2.
    global_copy: Option<Value>,
    script_copy: Option<Value>,
}

fn saved_path((vhost, name): &Name) -> String {
    parameter(UPSTREAM_SET, &(vhost.clone(), format!("{SAVED}{name}")))
}

/// The set that saves a definition. Warren's sets take every key of an upstream, and it encrypts their URIs. RabbitMQ's
/// take no URI, so there the definition stands as JSON in place of an upstream's name.
fn as_set(definition: &Value, name: &str, is_warren: bool) -> Value {
    match definition.as_object().cloned().filter(|_| is_warren) {
        Some(mut element) => {
            element.insert("upstream".into(), name.into());
            json!([element])
        }
        None => json!([{"upstream": definition.to_string()}]),
    }
}

fn from_set(set: &Value) -> Option<Value> {
    let mut element = set[0].as_object()?.clone();
    let name = element.remove("upstream")?;
    if element.is_empty() { serde_json::from_str(name.as_str()?).ok() } else { Some(element.into()) }
}

fn global_path((vhost, name): &Name) -> String {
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
        let (vhost, name) = name_of(parameter);
        let value = Some(parameter["value"].clone());
        match name.strip_suffix(SCRIPT_COPY).filter(|_| options.adopt_script_copies) {
            Some(original) => all.entry((vhost, original.to_owned())).or_default().script_copy = value,
            None => all.entry((vhost, name)).or_default().live = value,
        }
    }
    for set in parameters.iter().filter(|parameter| parameter["component"] == UPSTREAM_SET) {
        if let Some(name) = text(set, "name").strip_prefix(SAVED) {
            all.entry((text(set, "vhost").into(), name.into())).or_default().saved = from_set(&set["value"]);
        }
    }
    for global in api.list("global-parameters")? {
        if let Some(name) = saved_name(&global) {
            all.entry(name).or_default().global_copy = Some(global["value"].clone());
        }
    }
    all.retain(|(vhost, _), _| options.covers(vhost));
    Ok(all)
}

impl Upstream {
    pub fn copy(&self) -> Option<&Value> {
        self.saved.as_ref().or(self.global_copy.as_ref()).or(self.script_copy.as_ref())
    }

    pub fn is_disabled(&self) -> bool {
        self.live.is_none() && self.global_copy.is_none() && self.script_copy.is_none()
    }

    /// The definition to keep.
    pub fn definition(&self, name: &Name, prefer: Option<Prefer>) -> Result<&Value> {
        match (self.live.as_ref(), self.copy(), prefer) {
            (Some(live), Some(copy), None) if live != copy => {
                Err(Error::UpstreamConflict { upstream: name.clone(), copy: self.copy_path(name) })
            }
            (_, Some(copy), Some(Prefer::Copy)) => Ok(copy),
            (live, copy, _) => Ok(live.or(copy).unwrap_or(&Value::Null)),
        }
    }

    fn copy_path(&self, name: &Name) -> String {
        if self.saved.is_none() && self.global_copy.is_some() { global_path(name) } else { saved_path(name) }
    }

    pub fn disable(&self, api: &Api, name: &Name, prefer: Option<Prefer>) -> Result<()> {
        api.set_verified(&saved_path(name), &as_set(self.definition(name, prefer)?, &name.1, api.is_warren()?))?;
        self.delete_other_copies(api, name)?;
        api.delete(&parameter(UPSTREAM, name))
    }

    pub fn restore(&self, api: &Api, name: &Name, prefer: Option<Prefer>) -> Result<()> {
        api.set_verified(&parameter(UPSTREAM, name), self.definition(name, prefer)?)?;
        self.delete_other_copies(api, name)?;
        api.delete(&saved_path(name))
    }

    fn delete_other_copies(&self, api: &Api, upstream @ (vhost, name): &Name) -> Result<()> {
        if self.global_copy.is_some() {
            api.delete(&global_path(upstream))?;
        }
        if self.script_copy.is_some() {
            api.delete(&parameter(UPSTREAM, &(vhost.clone(), format!("{name}{SCRIPT_COPY}"))))?;
        }
        Ok(())
    }
}
