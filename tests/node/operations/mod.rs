//! Running a node: command line, logging, monitoring, OS restrictions, reverse proxy and import.

mod command_line;
mod import;
mod monitoring;
mod os_restrictions;
mod reverse_proxy;
