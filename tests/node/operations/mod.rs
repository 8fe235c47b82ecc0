//! Running a node: command line, logging, monitoring, OS restrictions, reverse proxy and import.

mod command_line;
mod container_image;
mod import;
mod monitoring;
mod os_restrictions;
mod reverse_proxy;
