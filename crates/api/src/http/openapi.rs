//! Generator of `openapi.json` and of the REST API reference.
//!
//! The server embeds the checked-in `openapi.json`, so only tests compile this module. Operations
//! come from the route table, and schemas from the Rust types and their doc comments.

pub(super) mod external;
#[path = "../../tests/common/generated.rs"]
mod generated;
mod markdown;
pub(super) mod operation;

use operation::Operation;
use serde_json::{Value, json};
use std::collections::BTreeMap;

const DESCRIPTION: &str = "Every member serves health checks, status and actions on its REST port. \
    Requests that change something require a token. Every `GET` endpoint also \
    answers `HEAD`. Paths and status codes outside `/v1` are compatible with Patroni. Fields that \
    end in `_unix_ms` are milliseconds since the Unix epoch, and sizes are bytes.";

/// An entry of the route table.
pub(super) struct Route {
    pub method: &'static str,
    pub paths: &'static [&'static str],
    pub summary: &'static str,
    pub rule: super::rule::Rule,
    pub operation: Operation,
}

fn document(routes: &[Route]) -> Value {
    let mut paths = json!({});
    let mut schemas = BTreeMap::new();
    for route in routes {
        for (name, schema) in &route.operation.schemas {
            let schema = json!(schema);
            let previous = schemas.insert(name, schema.clone());
            assert!(previous.is_none_or(|other| other == schema), "two schemas are named {name}");
        }
        for &path in route.paths {
            let mut operation = route.operation.json.clone();
            operation["summary"] = route.summary.into();
            // A health check takes the same filters with either method.
            if route.method == "options"
                && let Some(parameters) = paths[path]["get"].get("parameters")
            {
                operation["parameters"] = parameters.clone();
            }
            paths[path][route.method] = operation;
        }
    }
    let password = "The REST token as the password, with any user name.";
    let mut document = json!({
        "openapi": "3.1.0",
        "info": {"title": "sempre", "version": "1", "description": DESCRIPTION},
        "paths": paths,
        "components": {
            "schemas": schemas,
            "securitySchemes": {
                "token": {"type": "http", "scheme": "bearer"},
                "password": {"type": "http", "scheme": "basic", "description": password},
            },
        },
    });
    strip_rustdoc_links(&mut document);
    // The output must not depend on whether serde_json's `preserve_order` feature is enabled.
    document.sort_all_objects();
    document
}

/// Reduces the intra-doc links in descriptions to plain code spans.
fn strip_rustdoc_links(value: &mut Value) {
    match value {
        Value::String(text) => *text = text.replace("[`", "`").replace("`]", "`"),
        Value::Array(items) => items.iter_mut().for_each(strip_rustdoc_links),
        Value::Object(fields) => fields.values_mut().for_each(strip_rustdoc_links),
        _ => {}
    }
}

#[test]
fn openapi_document_is_current() {
    let document = document(&super::routes::describe());
    generated::assert_current("crates/api/openapi.json", &format!("{document:#}\n"));
}

#[test]
fn rest_api_reference_is_current() {
    let routes = super::routes::describe();
    let page = markdown::page(&routes, &document(&routes));
    generated::assert_current("docs/reference/rest-api.md", &page);
}

#[test]
fn error_schema_has_the_fields_of_an_error() {
    let keys = |value: &Value| -> std::collections::BTreeSet<String> {
        value.as_object().unwrap().keys().cloned().collect()
    };
    let schema = json!(<external::Error as utoipa::PartialSchema>::schema());
    assert_eq!(keys(&schema["properties"]), keys(&json!(crate::codes::INTERNAL.error("", ""))));
}
