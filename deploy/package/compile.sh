#!/usr/bin/env bash
# Compiles the server for glibc 2.17 on an amd64 host, and prints its path: compile.sh amd64|arm64 [--lib]
# --lib stops before the final link. JINDOU_PROFILE replaces the Cargo profile `dist`. Needs micromamba and binutils.
set -euo pipefail
cd "$(dirname "$0")/../.."
case $* in
  amd64 | "amd64 --lib") cpu=x86_64 ;;
  arm64 | "arm64 --lib") cpu=aarch64 ;;
  *) echo "usage: $0 amd64|arm64 [--lib]" >&2 && exit 2 ;;
esac
triple=$cpu-unknown-linux-gnu profile=${JINDOU_PROFILE:-dist}
tools=$(deploy/package/toolchain.sh "$1")/bin/$cpu-conda-linux-gnu
export "CC_${triple//-/_}=$tools-gcc" "AR_${triple//-/_}=$tools-ar"

flags="-Clinker=$tools-gcc -Clink-arg=$PWD/deploy/package/syscalls.c ${RUSTFLAGS:-}"
if [ ! -d "$(rustc --print target-libdir --target "$triple")" ]; then
  flags+=" --sysroot=$(deploy/package/rust-std.sh "$triple" "$tools-gcc")"
fi
# RUSTFLAGS would replace the flags in .cargo/config.toml, whereas this variable adds to them.
unset RUSTFLAGS
export "CARGO_TARGET_${cpu^^}_UNKNOWN_LINUX_GNU_RUSTFLAGS=$flags"
cargo build --locked --package jindou --profile "$profile" --target "$triple" "${@:2}" >&2
[ $# = 1 ] || exit 0

binary=$(realpath "${CARGO_TARGET_DIR:-target}/$triple/${profile/#dev/debug}/jindou")
needs=$(deploy/package/portable.sh "$binary")
echo "$binary needs glibc ${needs#* }" >&2
echo "$binary"
