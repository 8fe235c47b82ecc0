//! Describes fields and parameters from the table in `fields.txt`.

use std::{collections::BTreeMap, sync::LazyLock};

use serde_json::{Value, json};

/// Each line's fields, schemas and text. The default has the empty schema name.
pub(super) fn lines() -> impl Iterator<Item = (Vec<&'static str>, Vec<&'static str>, &'static str)>
{
    let lines = include_str!("fields.txt").lines().filter(|line| !line.starts_with('#'));
    lines.filter_map(|line| line.split_once(": ")).map(|(names, text)| {
        let (fields, schemas) = names.split_once(' ').unwrap_or((names, ""));
        (fields.split(',').collect(), schemas.split(' ').collect(), text)
    })
}

/// By field and schema.
static TEXTS: LazyLock<BTreeMap<(&str, &str), &str>> = LazyLock::new(|| {
    let mut texts = BTreeMap::new();
    for (fields, schemas, text) in lines() {
        for field in fields {
            texts.extend(schemas.iter().map(|schema| ((field, *schema), text)));
        }
    }
    texts
});

/// The schemas that have all fields of `Message`.
const MESSAGES: &[&str] = &["MessageOrStatus", "OfflineMessage", "UpdatedMessage"];

/// Adds a description to a field or parameter of the schema `owner`, unless it has one.
pub(super) fn describe(owner: &str, name: &str, field: &mut Value) {
    let base = if MESSAGES.contains(&owner) { "Message" } else { owner };
    let Some(text) = [owner, base, ""].into_iter().find_map(|it| TEXTS.get(&(name, it))) else {
        return;
    };
    // OpenAPI 3.0 ignores the siblings of a reference.
    if field.get("$ref").is_some() {
        *field = json!({"allOf": [field.take()]});
    }
    if let Some(field) = field.as_object_mut() {
        field.entry("description").or_insert_with(|| json!(text));
    }
}
