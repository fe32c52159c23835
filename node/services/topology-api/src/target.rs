//! Request targets, and the names in them.

use warren_proto::path::{MAX_NAME, decode_segment};

use crate::ApiError;

/// Room for a binding id with three fully escaped names.
const MAX_TARGET: usize = 4096;

/// A syntactically valid path and query. Dot segments and empty segments are names like any other.
pub struct Target<'a> {
    /// Still encoded: a binding id is split before it is decoded.
    pub segments: Vec<&'a str>,
    query: Vec<(String, String)>,
}

impl<'a> Target<'a> {
    pub fn parse(target: &'a str) -> Result<Self, ApiError> {
        if target.len() > MAX_TARGET {
            return Err(ApiError::BadRequest(format!("the URI is longer than {MAX_TARGET} bytes")));
        }
        Self::split(target).ok_or_else(|| bad_uri(target))
    }

    fn split(target: &'a str) -> Option<Self> {
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let segments = path.strip_prefix('/')?.split('/').map(|raw| decode_segment(raw).map(|_| raw));
        let decode = |text: &str| {
            decode_segment(&text.replace('+', "%20").replace('/', "%2F").replace('?', "%3F")).map(String::from)
        };
        let pairs = query.split('&').map(|pair| pair.split_once('=').unwrap_or((pair, "")));
        let query = pairs.map(|(key, value)| decode(key).zip(decode(value))).collect::<Option<_>>()?;
        Some(Target { segments: segments.collect::<Option<_>>()?, query })
    }

    /// A query parameter, which may be given once.
    pub fn parameter(&self, key: &str) -> Result<Option<String>, ApiError> {
        let mut values = self.query.iter().filter(|(k, _)| k == key).map(|(_, value)| value.clone());
        match (values.next(), values.next()) {
            (value, None) => Ok(value),
            _ => Err(ApiError::BadRequest(format!("query parameter '{key}' is repeated"))),
        }
    }

    pub fn flag(&self, key: &str) -> Result<bool, ApiError> {
        let flag = self.parameter(key)?.map_or(Ok(false), |text| text.parse());
        flag.map_err(|_| ApiError::BadRequest(format!("query parameter '{key}' must be true or false")))
    }
}

fn bad_uri(target: &str) -> ApiError {
    ApiError::BadRequest(format!("invalid URI '{target}'"))
}

/// The name of a queue or an exchange in a path segment.
pub fn name(segment: &str) -> Result<String, ApiError> {
    checked_name(decode_segment(segment).ok_or_else(|| bad_uri(segment))?.into_owned())
}

pub fn checked_name(name: String) -> Result<String, ApiError> {
    if name.len() > MAX_NAME || name.contains(['\n', '\r', '\0']) {
        return Err(ApiError::BadRequest(format!("a name has at most {MAX_NAME} bytes, and no LF, CR or NUL")));
    }
    Ok(name)
}
