//! The Debian package and the container image.

mod container_image;
mod debian_package;
