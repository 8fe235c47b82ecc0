//! Running a node: command line, logging, OS restrictions, reverse proxy and import.

mod command_line;
mod import;
mod os_restrictions;
mod reverse_proxy;
