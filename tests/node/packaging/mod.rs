//! The Debian package.

mod debian_package;
