//! Rewrites derived schemas into forms from which generators make working code.

use schemars::Schema;
use serde_json::{Map, Value, json};

/// Replaces what OpenAPI 3.0 or its code generators do not know.
pub(super) fn simplify(schema: &mut Schema) {
    let Some(schema) = schema.as_object_mut() else { return };
    if let Some(Value::Array(mut items)) = schema.remove("prefixItems") {
        items.dedup();
        let items = if let [item] = &items[..] { item.clone() } else { json!({}) };
        schema.insert("items".into(), items);
    }
    // A map with integer keys.
    if let Some(Value::Object(patterns)) = schema.remove("patternProperties") {
        schema.extend(patterns.into_iter().map(|(_, it)| ("additionalProperties".into(), it)));
    }
    if let Some(Value::Array(variants)) = schema.remove("anyOf").or_else(|| schema.remove("oneOf"))
    {
        schema.extend(
            merge(&variants).unwrap_or_else(|| Map::from_iter([("anyOf".into(), variants.into())])),
        );
    }
    if let Some(Value::String(text)) = schema.get_mut("description") {
        *text = text.replace('\n', " ");
    }
    // Generators use 32 bits for unknown integer formats.
    let format = match schema.get("format").and_then(Value::as_str) {
        Some("int8" | "uint8" | "int16" | "uint16") => "int32",
        Some("uint32" | "uint64" | "int" | "uint") => "int64",
        _ => return,
    };
    schema.insert("format".into(), format.into());
    schema.remove("minimum");
    schema.remove("maximum");
}

/// Replaces a union with a nullable reference, an object with optional fields, or an enum.
fn merge(variants: &[Value]) -> Option<Map<String, Value>> {
    if let [some, none] = variants
        && *none == json!({"type": "null"})
    {
        return Some(Map::from_iter([
            ("allOf".into(), json!([some])),
            ("nullable".into(), true.into()),
        ]));
    }
    let (mut fields, mut values) = (Map::new(), Vec::new());
    for variant in variants {
        match variant.get("properties").or(variant.get("enum")).or(variant.get("const"))? {
            Value::Object(own) => fields.extend(own.clone()),
            Value::Array(own) => values.extend(own),
            own @ (Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_)) => {
                values.push(own)
            }
        }
    }
    let (kind, key, members) = match (fields.is_empty(), values.is_empty()) {
        (false, true) => ("object", "properties", json!(fields)),
        (true, false) => ("string", "enum", json!(values)),
        _ => return None,
    };
    Some(Map::from_iter([("type".into(), kind.into()), (key.into(), members)]))
}
