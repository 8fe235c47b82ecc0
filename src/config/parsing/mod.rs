//! Reads the configuration file and environment, and converts raw values to typed ones.

pub(crate) mod address;
pub(crate) mod file_format;
pub(crate) mod raw_config;
pub(crate) mod reader;
pub(crate) mod secret_file;
mod secret_value;
mod spelling;
pub(crate) mod value;
