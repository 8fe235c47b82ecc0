//! The Debian package and the repository's scripts.

mod debian_package;
mod script_lints;
