//! Collects schemas as OpenAPI 3.0 components.

use schemars::{SchemaGenerator, generate::SchemaSettings, transform::RecursiveTransform};
use serde_json::{Map, Value, json};

use super::{descriptions::describe, portable::simplify};
use crate::route_spec::{RouteSpec, SchemaOf};

pub(super) struct Schemas {
    generator: SchemaGenerator,
    named: Map<String, Value>,
}

impl Schemas {
    pub(super) fn new() -> Self {
        let mut settings = SchemaSettings::openapi3().for_serialize();
        settings.transforms.insert(0, Box::new(RecursiveTransform(simplify)));
        Self { generator: settings.into_generator(), named: Map::new() }
    }

    /// A type's schema, which refers to named types as components.
    pub(super) fn add(&mut self, schema_of: SchemaOf) -> Value {
        let mut schema = schema_of(&mut self.generator);
        self.generator.transforms_mut().for_each(|transform| transform.transform(&mut schema));
        schema.to_value()
    }

    /// Replaces the inline objects and titled schemas in `schema` with references to described
    /// components. Nested objects are named after their parent and field.
    pub(super) fn name(&mut self, name: &str, schema: &mut Value) {
        let Some(members) = schema.as_object_mut() else { return };
        if let Some(items) = members.get_mut("items") {
            self.name(&format!("{name}Item"), items);
        }
        let fields = members.get_mut("properties").and_then(Value::as_object_mut);
        for (key, field) in fields.into_iter().flatten() {
            self.name(&[name, &pascal_case(key)].concat(), field);
            describe(name, key, field);
        }
        let title = members.remove("title");
        if title.is_some() || members.contains_key("properties") {
            let name = title.as_ref().and_then(Value::as_str).unwrap_or(name);
            let known = self.named.entry(name).or_insert_with(|| schema.clone());
            debug_assert_eq!(known, schema, "two schemas are named {name}");
            *schema = json!({"$ref": format!("#/components/schemas/{name}")});
        }
    }

    pub(super) fn into_components(mut self) -> Map<String, Value> {
        for (name, mut schema) in self.generator.take_definitions(true) {
            self.name(&name, &mut schema);
            self.named.entry(name).or_insert(schema);
        }
        self.named
    }
}

/// The name of an operation's `Request` or `Response`.
pub(super) fn name_of(route: &RouteSpec, suffix: &str) -> String {
    pascal_case(route.id) + suffix
}

fn pascal_case(name: &str) -> String {
    let words = name.split('_').filter_map(|word| word.split_at_checked(1));
    words.map(|(first, rest)| first.to_uppercase() + rest).collect()
}
