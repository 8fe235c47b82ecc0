//! Response schemas that cannot be derived.

use std::{borrow::Cow, marker::PhantomData};

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};

use super::{Base64, Quoted, Verbatim};

/// Implements a constant, inlined schema.
macro_rules! schemas {
    ($($type:ty => $schema:tt,)*) => {
        $(impl JsonSchema for $type {
            fn inline_schema() -> bool {
                true
            }

            fn schema_name() -> Cow<'static, str> {
                stringify!($type).into()
            }

            fn json_schema(_: &mut SchemaGenerator) -> Schema {
                json_schema!($schema)
            }
        })*
    };
}

schemas! {
    Base64<'_> => {"type": "string", "format": "byte"},
    Quoted => {"type": "string", "pattern": "^-?[0-9]+$"},
    Verbatim<'_> => {},
}

/// The schema of a route whose handler serializes either of two objects.
pub(crate) struct Either<A, B>(PhantomData<(A, B)>);

impl<A: JsonSchema, B: JsonSchema> JsonSchema for Either<A, B> {
    fn inline_schema() -> bool {
        A::inline_schema()
    }

    fn schema_name() -> Cow<'static, str> {
        format!("{}Or{}", A::schema_name(), B::schema_name()).into()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        json_schema!({"anyOf": [A::json_schema(generator), B::json_schema(generator)]})
    }
}
