//! Collects response schemas as OpenAPI 3.0 components.

use schemars::{Schema, SchemaGenerator, generate::SchemaSettings, transform::RecursiveTransform};
use serde_json::{Map, Value, json};

use crate::route_spec::SchemaOf;

pub(super) struct Schemas(SchemaGenerator);

impl Schemas {
    pub(super) fn new() -> Self {
        let mut settings = SchemaSettings::openapi3().for_serialize();
        settings.transforms.insert(0, Box::new(RecursiveTransform(simplify)));
        Self(settings.into_generator())
    }

    /// A type's schema, which refers to named types as components.
    pub(super) fn add(&mut self, schema_of: SchemaOf) -> Value {
        let mut schema = schema_of(&mut self.0);
        self.0.transforms_mut().for_each(|transform| transform.transform(&mut schema));
        schema.to_value()
    }

    pub(super) fn into_components(mut self) -> Map<String, Value> {
        self.0.take_definitions(true)
    }
}

/// Replaces what OpenAPI 3.0 or its code generators do not know.
fn simplify(schema: &mut Schema) {
    let Some(schema) = schema.as_object_mut() else { return };
    if let Some(Value::Array(mut items)) = schema.remove("prefixItems") {
        items.dedup();
        let items = if let [item] = &items[..] { item.clone() } else { json!({"anyOf": items}) };
        schema.insert("items".into(), items);
    }
    // A map with integer keys.
    if let Some(Value::Object(patterns)) = schema.remove("patternProperties") {
        schema.extend(patterns.into_iter().map(|(_, it)| ("additionalProperties".into(), it)));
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
