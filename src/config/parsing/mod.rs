//! Reads the configuration file and environment, and converts raw values to typed ones.

pub(crate) mod address;
pub(crate) mod file_format;
pub(crate) mod raw_config;
pub(crate) mod reader;
mod spelling;
pub(crate) mod value;
