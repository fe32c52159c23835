//! Sorting, filtering, paging and columns of lists.
//!
//! A page is chosen from names and sort keys alone, so that only its items need to be built in full.

use std::cmp::Ordering;
use std::time::Duration;

use axum::http::StatusCode;
use axum::response::IntoResponse;
use fancy_regex::{Regex, RegexBuilder};
use serde_json::{Value, json};
use warren_env::blocking;
use warren_env::time::Instant;
use warren_management::listings::Rows;
use warren_metastore::pcre;

use crate::{ApiError, Call, Result};

pub const PARAMETERS: &[&str] = &[
    "page:integer?",
    "page_size:integer?",
    "name:string?",
    "use_regex:boolean?",
    "sort:string?",
    "sort_reverse:boolean?",
    "columns:string?",
];
const DEFAULT_PAGE_SIZE: usize = 100;
const MAX_PAGE_SIZE: usize = 500;
const MAX_PATTERN: usize = 1024;
/// A name that takes more steps counts as no match.
const BACKTRACK_LIMIT: usize = 10_000;
/// Time for matching all names.
const FILTER_TIMEOUT: Duration = Duration::from_secs(2);

pub struct Listing<'a> {
    page: Option<usize>,
    page_size: usize,
    filter: Option<Regex>,
    sort: Option<&'a str>,
    reverse: bool,
    columns: Option<&'a str>,
    total: usize,
    filtered: usize,
}

impl<'a> Listing<'a> {
    pub fn parse(call: &'a Call) -> Result<Self> {
        let given = |name| call.query(name).filter(|text| !text.is_empty());
        let page = number(call, "page", u32::MAX as usize)?;
        let name = given("name").filter(|_| page.is_some());
        Ok(Listing {
            page,
            page_size: page
                .map_or(Ok(None), |_| number(call, "page_size", MAX_PAGE_SIZE))?
                .unwrap_or(DEFAULT_PAGE_SIZE),
            filter: name.map(|name| filter(name, call.flag("use_regex")?)).transpose()?,
            sort: given("sort"),
            reverse: call.flag("sort_reverse")?,
            columns: given("columns"),
            total: 0,
            filtered: 0,
        })
    }

    /// The top-level field that the sort key is in, unless that is the name.
    pub fn sort_field(&self) -> Option<&'a str> {
        self.sort.filter(|path| *path != "name")?.split('.').next()
    }

    /// How many items are built in full.
    pub fn rows(&self) -> Rows {
        match (self.page, self.sort_field()) {
            (None, _) => Rows::All,
            (Some(_), None) => Rows::Page(self.page_size),
            (Some(_), Some(_)) => Rows::SortedPage(self.page_size),
        }
    }

    /// The indexes of the page's items. `outline` gives an item with at least [`sort_field`](Self::sort_field).
    pub fn select(&mut self, names: &[&str], outline: &dyn Fn(usize) -> Value) -> Result<Vec<usize>> {
        self.select_with_aliases(names, &|_| Vec::new(), outline)
    }

    /// The same, where the filter may also match one of an item's `aliases`.
    pub fn select_with_aliases<'n>(
        &mut self,
        names: &[&str],
        aliases: &dyn Fn(usize) -> Vec<&'n str>,
        outline: &dyn Fn(usize) -> Value,
    ) -> Result<Vec<usize>> {
        let mut order =
            blocking::in_place(|| self.matching(names, aliases).map(|found| self.sorted(found, names, outline)))?;
        if self.reverse {
            order.reverse();
        }
        self.total = names.len();
        self.filtered = order.len();
        match self.page.map(|page| (page, order.chunks(self.page_size).nth(page - 1))) {
            None | Some((1, None)) => Ok(order),
            Some((_, Some(items))) => Ok(items.to_vec()),
            Some((page, None)) => {
                let reason =
                    format!("Page out of range, page: {page} page size: {}, len: {}", self.page_size, self.filtered);
                Err(ApiError::new(StatusCode::BAD_REQUEST, "page_out_of_range", reason))
            }
        }
    }

    fn matching<'n>(&self, names: &[&str], aliases: &dyn Fn(usize) -> Vec<&'n str>) -> Result<Vec<usize>> {
        let Some(filter) = &self.filter else { return Ok((0..names.len()).collect()) };
        let mut found = Vec::new();
        let deadline = Instant::now() + FILTER_TIMEOUT;
        for (at, &name) in names.iter().enumerate() {
            if Instant::now() > deadline {
                return Err(ApiError::bad_request("name takes too long to match"));
            }
            let matches = |name: &str| filter.is_match(name).unwrap_or(false);
            found.extend((matches(name) || aliases(at).into_iter().any(matches)).then_some(at));
        }
        Ok(found)
    }

    fn sorted(&self, order: Vec<usize>, names: &[&str], outline: &dyn Fn(usize) -> Value) -> Vec<usize> {
        let Some(path) = self.sort else { return order };
        let key = |at: usize| match path {
            "name" => names[at].into(),
            _ => lookup(&outline(at), path).cloned().unwrap_or_default(),
        };
        let mut keyed: Vec<(Value, usize)> = order.into_iter().map(|at| (key(at), at)).collect();
        keyed.sort_by(|a, b| compare(&a.0, &b.0));
        keyed.into_iter().map(|(_, at)| at).collect()
    }

    /// Writes the selected items one by one: as text they take a tenth of the memory.
    pub fn respond(&self, items: &mut dyn Iterator<Item = Value>) -> Result {
        self.respond_with(Value::Null, items)
    }

    /// Responds with `items`. A paged response also includes the fields of `totals`.
    pub fn respond_with(&self, totals: Value, items: &mut dyn Iterator<Item = Value>) -> Result {
        let items: Vec<String> = blocking::in_place(|| items.map(|item| self.project(item).to_string()).collect());
        let mut body = format!("[{}]", items.join(","));
        if let Some(page) = self.page {
            let mut counts = json!({
                "filtered_count": self.filtered, "item_count": items.len(), "total_count": self.total,
                "page": page, "page_count": self.filtered.div_ceil(self.page_size), "page_size": self.page_size,
            });
            if let (Value::Object(counts), Value::Object(totals)) = (&mut counts, totals) {
                counts.extend(totals);
            }
            body = format!("{},\"items\":{body}}}", counts.to_string().trim_end_matches('}'));
        }
        Ok(([("content-type", "application/json")], body).into_response())
    }

    pub fn project(&self, mut item: Value) -> Value {
        if let Some(columns) = self.columns {
            retain(&mut item, &columns.split(',').collect::<Vec<_>>());
        }
        item
    }
}

fn number(call: &Call, name: &str, max: usize) -> Result<Option<usize>> {
    let reason = || format!("{name} must be an integer from 1 to {max}");
    let invalid = || ApiError::new(StatusCode::BAD_REQUEST, "invalid_pagination_parameters", reason());
    call.query(name).map(|text| text.parse().ok().filter(|n| (1..=max).contains(n)).ok_or_else(invalid)).transpose()
}

fn filter(name: &str, is_regex: bool) -> Result<Regex> {
    if name.len() > MAX_PATTERN {
        return Err(ApiError::bad_request(format!("name is longer than {MAX_PATTERN} bytes")));
    }
    let pattern = if is_regex { name.into() } else { fancy_regex::escape(name) };
    let regex = pcre::compile_filter(&pattern, |pattern| {
        RegexBuilder::new(&format!("(?i){pattern}"))
            .backtrack_limit(BACKTRACK_LIMIT)
            .delegate_size_limit(1 << 20)
            .build()
    });
    regex.map_err(|error| ApiError::bad_request(format!("name is not a valid regular expression: {error}")))
}

fn lookup<'v>(item: &'v Value, path: &str) -> Option<&'v Value> {
    path.split('.').try_fold(item, |value, key| value.get(key))
}

/// Numbers come before strings. Booleans count as 0 and 1, and anything else as 0.
fn compare(a: &Value, b: &Value) -> Ordering {
    let number = |value: &Value| value.as_f64().or(value.as_bool().map(f64::from)).unwrap_or_default();
    a.as_str().cmp(&b.as_str()).then_with(|| number(a).total_cmp(&number(b)))
}

/// Keeps only what the dotted paths name.
fn retain(value: &mut Value, paths: &[&str]) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(|item| retain(item, paths)),
        Value::Object(fields) => fields.retain(|key, field| {
            if paths.contains(&key.as_str()) {
                return true;
            }
            let below: Vec<&str> =
                paths.iter().filter_map(|path| path.strip_prefix(key.as_str())?.strip_prefix('.')).collect();
            retain(field, &below);
            !below.is_empty()
        }),
        _ => {}
    }
}
