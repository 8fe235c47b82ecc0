#!/usr/bin/env bash
# Builds Rust's standard library for a target that rustup has not installed, and prints the value for --sysroot: rust-std.sh TRIPLE LINKER
# The source comes from conda-forge. The installed toolchain is not changed.
set -euo pipefail
cd "$(dirname "$0")/../.."
triple=$1 linker=$2 version=$(rustc --version | cut -d' ' -f2)
prefix=$(realpath -m "${CARGO_TARGET_DIR:-target}/toolchains/rust$version-$triple")

if [ ! -e "$prefix/complete" ]; then
  rm -rf "$prefix"
  micromamba create -qy -p "$prefix" --override-channels -c conda-forge "rust-src=$version"
  # Only this build may use unstable features. Link-time optimization needs the bitcode.
  RUSTC_BOOTSTRAP=1 RUSTFLAGS="-Clinker=$linker -Zforce-unstable-if-unmarked -Cembed-bitcode=yes" \
    cargo build --locked --release --target "$triple" --target-dir "$prefix/build" \
    --manifest-path "$prefix/lib/rustlib/src/rust/library/sysroot/Cargo.toml" --features backtrace,panic-unwind
  install -D -m 644 -t "$prefix/lib/rustlib/$triple/lib" "$prefix/build/$triple"/release/build/*/*/out/*.rlib
  rm -r "$prefix/build"
  touch "$prefix/complete"
fi >&2
echo "$prefix"
