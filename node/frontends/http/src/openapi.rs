//! The OpenAPI 3.1 document, generated from the route table.

use serde_json::{Value, json};
use warren_broker::identity;

use crate::route::parameter;
use crate::{Call, Result, Role, Route, ok};

const ERRORS: [(&str, &str); 10] = [
    ("400", "The request is invalid; the reason names the field"),
    ("401", "The credentials are wrong, or the user lacks a tag or permission"),
    ("403", "A write from another origin, or a missing permission in v2"),
    ("404", "No such object"),
    ("405", "The configuration forbids it"),
    ("408", "The body did not arrive in time"),
    ("409", "The object exists with other properties (v2)"),
    ("412", "The virtual host is protected"),
    ("415", "The content type must be application/json"),
    ("503", "No quorum, a resource alarm, or a failed health check"),
];

pub async fn document(call: Call) -> Result {
    let mut paths = json!({});
    let mut errors = json!({});
    for route in &call.api.routes {
        // Paths that differ only in a parameter's name are one path to OpenAPI.
        let path = route.path.replace("{any_vhost}", "{vhost}");
        paths[&path][route.method.to_lowercase()] = operation(route, &path);
    }
    for (status, description) in ERRORS {
        errors[status] = json!({"description": description, "content": content(&["error:string?", "reason:string"])});
    }
    // A 401 response has no body if the request had no credentials.
    errors["401"]["content"] = json!({});
    ok(json!({
        "openapi": "3.1.0",
        "info": {"title": "Warren HTTP API", "version": identity::VERSION},
        "servers": [{"url": format!("{}/api", call.api.settings.path_prefix)}],
        "security": [{"basic": []}, {"bearer": []}, {"cookie": []}],
        "components": {
            "responses": errors,
            "securitySchemes": {
                "basic": {"type": "http", "scheme": "basic"},
                "bearer": {"type": "http", "scheme": "bearer"},
                "cookie": {"type": "apiKey", "in": "cookie", "name": "auth"},
            },
        },
        "paths": paths,
    }))
}

fn operation(route: &Route, path: &str) -> Value {
    let in_path = path.split('/').filter_map(parameter).map(
        |name| json!({"name": name, "in": "path", "required": true, "schema": {"type": "string", "minLength": 1}}),
    );
    let in_query =
        route.query.iter().map(|text| field(text)).map(
            |(name, schema, required)| json!({"name": name, "in": "query", "required": required, "schema": schema}),
        );
    let mut operation = json!({
        "summary": route.summary,
        "tags": [route.segments.first()],
        "x-required-tag": route.role.name(),
        "parameters": in_path.chain(in_query).collect::<Value>(),
        "responses": {"2XX": {"description": "Success"}},
    });
    for (status, _) in ERRORS {
        operation["responses"][status] = json!({"$ref": format!("#/components/responses/{status}")});
    }
    if !route.body.is_empty() {
        operation["requestBody"] = json!({"content": content(route.body)});
    }
    if route.role == Role::Anyone {
        operation["security"] = json!([]);
    }
    operation
}

fn content(fields: &[&str]) -> Value {
    let mut properties = json!({});
    let mut required = Vec::new();
    for (name, schema, is_required) in fields.iter().map(|text| field(text)) {
        properties[name] = schema;
        required.extend(is_required.then_some(name));
    }
    json!({"application/json": {"schema": {"type": "object", "properties": properties, "required": required}}})
}

/// Name, schema and whether it is required, from the form of [`Route::body`].
fn field(text: &str) -> (&str, Value, bool) {
    let (name, kind) = text.trim_end_matches('?').split_once(':').unwrap_or((text, "any"));
    let schema = match kind {
        "any" => json!({}),
        _ if kind.contains('|') => json!({"type": "string", "enum": kind.split('|').collect::<Vec<_>>()}),
        _ => json!({"type": kind}),
    };
    (name, schema, !text.ends_with('?'))
}
