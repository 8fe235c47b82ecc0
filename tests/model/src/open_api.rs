//! Validates responses against an OpenAPI 3.0 document. Unlike in JSON Schema, a field that the
//! schema does not declare is an error.

use std::collections::BTreeSet;

use serde_json::Value;

/// Whether `path` matches a template whose parameters are in braces.
pub fn matches_template(template: &str, path: &str) -> bool {
    let mut pairs = template.split('/').zip(path.split('/'));
    template.split('/').count() == path.split('/').count()
        && pairs.all(|(expected, found)| expected == found || expected.starts_with('{'))
}

/// Validates a response, if the document has a JSON schema for its operation and status.
///
/// # Errors
/// The JSON path and cause of the first mismatch.
pub fn check_response(
    document: &Value,
    (method, path): (&str, &str),
    status: u16,
    body: &[u8],
) -> Result<(), String> {
    let paths = document["paths"].as_object().unwrap().iter();
    let paths = paths.filter(|(template, _)| matches_template(template, path));
    let Some((_, item)) = paths.min_by_key(|(template, _)| template.matches('{').count()) else {
        return Ok(());
    };
    let responses = &item[method.to_lowercase()]["responses"];
    let range = format!("{}XX", status / 100);
    let response = responses.get(status.to_string()).unwrap_or(&responses[range]);
    let schema = &resolve(document, response)["content"]["application/json"]["schema"];
    let result = match serde_json::from_slice(body) {
        _ if schema.is_null() => Ok(()),
        Ok(value) => check(document, schema, &value, "$"),
        // Errors that precede routing are plain text, as in v2.
        Err(_) if status != 200 => Ok(()),
        Err(error) => Err(error.to_string()),
    };
    result.map_err(|error| format!("{method} {path} ({status}) differs from its schema: {error}"))
}

/// Validates the body of a webhook request.
///
/// # Errors
/// The JSON path and cause of the first mismatch.
pub fn check_webhook(document: &Value, event: &str, body: &Value) -> Result<(), String> {
    let content = &document["x-webhooks"][event]["post"]["requestBody"]["content"];
    let schema = content["application/json"].get("schema").ok_or("the event is not declared")?;
    check(document, schema, body, "$")
}

fn resolve<'a>(document: &'a Value, object: &'a Value) -> &'a Value {
    object["$ref"].as_str().map_or(object, |to| document.pointer(&to[1..]).expect(to))
}

fn check(document: &Value, schema: &Value, value: &Value, at: &str) -> Result<(), String> {
    let declared = declared_fields(document, schema, value, at)?;
    let undeclared = fields(value).find(|(name, _)| !declared.contains(name));
    undeclared.map_or(Ok(()), |(name, _)| Err(format!("{at}.{name} is not declared")))
}

fn fields(value: &Value) -> impl Iterator<Item = (&str, &Value)> {
    value.as_object().into_iter().flatten().map(|(name, field)| (name.as_str(), field))
}

fn elements(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

fn has_type(value: &Value, name: &str) -> bool {
    match value {
        Value::Null => false,
        Value::Bool(_) => name == "boolean",
        Value::Number(number) => name == "number" || name == "integer" && !number.is_f64(),
        Value::String(_) => name == "string",
        Value::Array(_) => name == "array",
        Value::Object(_) => name == "object",
    }
}

/// Validates a value, and returns those of its fields that the schema or its parts declare.
fn declared_fields<'a>(
    document: &Value,
    schema: &Value,
    value: &'a Value,
    at: &str,
) -> Result<BTreeSet<&'a str>, String> {
    let schema = resolve(document, schema);
    let mut declared = BTreeSet::new();
    if value.is_null() && schema["nullable"] == true {
        return Ok(declared);
    }
    if let Some(name) = schema["type"].as_str().filter(|name| !has_type(value, name)) {
        return Err(format!("{at} is not of type {name}"));
    }
    let fits = match schema["format"].as_str() {
        Some("int32") => value.as_i64().is_some_and(|number| i32::try_from(number).is_ok()),
        Some("int64") => value.is_i64(),
        _ => true,
    };
    if !fits {
        return Err(format!("{at} does not fit {}", schema["format"]));
    }
    if schema["enum"].as_array().is_some_and(|allowed| !allowed.contains(value)) {
        return Err(format!("{at} is not in {}", schema["enum"]));
    }
    let mut required = elements(&schema["required"]).iter().filter_map(Value::as_str);
    if let Some(name) = required.find(|name| value.get(name).is_none()) {
        return Err(format!("{at}.{name} is missing"));
    }
    for (index, element) in elements(value).iter().enumerate() {
        check(document, &schema["items"], element, &format!("{at}[{index}]"))?;
    }
    let is_free_form =
        ["properties", "allOf", "anyOf", "oneOf"].iter().all(|key| schema[key].is_null());
    let other = schema.get("additionalProperties").filter(|other| **other != false);
    for (name, field) in fields(value) {
        match schema["properties"].get(name).or(other) {
            Some(schema) => check(document, schema, field, &format!("{at}.{name}"))?,
            None if is_free_form => {}
            None => continue,
        }
        declared.insert(name);
    }
    for part in elements(&schema["allOf"]) {
        declared.extend(declared_fields(document, part, value, at)?);
    }
    for key in ["anyOf", "oneOf"].into_iter().filter(|key| schema[key].is_array()) {
        let (mut errors, mut match_count) = (Vec::new(), 0);
        for part in elements(&schema[key]) {
            match declared_fields(document, part, value, at) {
                Ok(names) => {
                    declared.extend(names);
                    match_count += 1;
                }
                Err(error) => errors.push(error),
            }
        }
        if match_count == 0 || key == "oneOf" && match_count > 1 {
            return Err(format!("{at} matches {match_count} of {key}: {}", errors.join("; ")));
        }
    }
    Ok(declared)
}
