//! Tests of the route table and its derived outputs.

mod consistency;
mod examples;
mod matching;
mod open_api;
mod populated;
