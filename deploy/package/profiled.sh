#!/usr/bin/env bash
# Makes the program that packages ship, and prints its path. The load tests have shown what it runs, alone and as three nodes:
# first to the compiler (a profile-guided build), then to BOLT, which puts that side by side. What they do not run is made small
# instead of fast. Needs rustup, Python and LLVM's BOLT.
set -euo pipefail
cd "$(dirname "$0")/../.."
bolt=$(dirname "$(printf '%s\n' /usr/lib/llvm-*/bin/llvm-bolt | sort -V | tail -n 1)")
[ -x "$bolt/merge-fdata" ] || { echo "LLVM's BOLT is missing: apt-get install bolt-22" >&2; exit 1; }
host=$(rustc -vV | sed -n 's/^host: //p')
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")/profiled
compiled=$target/$host/release/jindou
program=$target/jindou
profiles=$target/profiles
rm -rf "$profiles" "$program"
{
  rustup component add llvm-tools
  build=(cargo build --release --locked --target "$host" --target-dir "$target")
  CARGO_PROFILE_RELEASE_LTO=off RUSTFLAGS="-Cprofile-generate=$profiles" "${build[@]}"
  bench/turns.py --rounds 1 Jindou="$compiled"
  "$(rustc --print sysroot)/lib/rustlib/$host/bin/llvm-profdata" merge -o "$profiles/all" "$profiles"/*.profraw
  # One unit, optimised as a whole, takes as long as four.
  CARGO_PROFILE_RELEASE_LTO=fat CARGO_PROFILE_RELEASE_CODEGEN_UNITS=1 \
    RUSTFLAGS="-Cprofile-use=$profiles/all -Clink-arg=-Wl,--emit-relocs" "${build[@]}"

  "$bolt/llvm-bolt" "$compiled" -o "$profiles/jindou" -instrument \
    --instrumentation-file="$profiles/bolt" --instrumentation-file-append-pid
  bench/turns.py --rounds 1 --bench "$compiled" Jindou="$profiles/jindou"
  "$bolt/merge-fdata" "$profiles"/bolt.*.fdata -o "$profiles/bolt"
  "$bolt/llvm-bolt" "$compiled" -o "$profiles/jindou" -data="$profiles/bolt" -use-gnu-stack -icf=1 \
    -reorder-blocks=ext-tsp -reorder-functions=cdsort -split-functions -split-all-cold -split-eh
  bench/turns.py --rounds 1 --load 1x1 Jindou="$profiles/jindou"
  mv "$profiles/jindou" "$program"
} >&2
echo "$program"
