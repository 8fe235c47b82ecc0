//! Tests of the route table and its derived outputs.

mod calls;
mod document;
mod finding;
