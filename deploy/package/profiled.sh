#!/usr/bin/env bash
# Builds the amd64 binary of the packages, and prints its path: profiled.sh [instrument|train|libraries|link|bolt]
# Load tests of one and three nodes guide first the compiler, and then BOLT, which puts the hot code side by side.
# Without an argument, it runs all stages. setup.sh installs the tools. LLVM_PROFDATA replaces rustup's llvm-profdata.
set -euo pipefail
cd "$(dirname "$0")/../.."
# The profile's format depends on the compiler's version of LLVM.
profdata=${LLVM_PROFDATA:-$(rustc --print target-libdir)/../bin/llvm-profdata}
bolt=/usr/lib/llvm-22/bin
work=$(realpath -m "${CARGO_TARGET_DIR:-target}/profiled")

require() {
  [ -e "$1" ] || { echo "error: $1 is missing: run $2" >&2 && exit 1; }
}

compile_with_profile() {
  require "$work/profile" "$0 train"
  RUSTFLAGS="-Cprofile-use=$work/profile -Clink-arg=-Wl,--emit-relocs" deploy/package/compile.sh amd64 "$@"
}

own_symbols() { grep -oE '_R\w*[0-9]jindou\w*' | sort -u; }

# Cargo hashes the settings of `dist` into every symbol, and LLVM silently ignores a profile with other names.
check_profile_applies() {
  local total known
  nm "$1" | grep -i ' t ' | own_symbols >"$work/symbols"
  total=$(wc -l <"$work/symbols")
  known=$("$profdata" show --all-functions "$work/profile" | own_symbols | comm -12 - "$work/symbols" | wc -l)
  echo "the profile names $known of $total functions"
  ((2 * known > total)) || { echo "error: both builds must have the same Cargo settings" && exit 1; }
}

run_stage() {
  local binary
  case $1 in
    instrument)
      rm -rf "$work"
      binary=$(RUSTFLAGS="-Cprofile-generate=$work/samples" deploy/package/compile.sh amd64)
      install -D "$binary" "$work/instrumented/jindou"
      ;;
    train)
      require "$work/instrumented/jindou" "$0 instrument"
      rm -rf "$work"/{samples,profile,linked,jindou}
      bench/turns.py --rounds 1 Jindou="$work/instrumented/jindou"
      "$profdata" merge -o "$work/profile" "$work"/samples/*.profraw
      ;;
    libraries) compile_with_profile --lib ;;
    link)
      rm -rf "$work"/{linked,jindou}
      binary=$(compile_with_profile)
      check_profile_applies "$binary"
      install -D "$binary" "$work/linked/jindou"
      ;;
    bolt)
      require "$work/linked/jindou" "$0 link"
      rm -rf "$work"/{bolt,jindou}
      mkdir "$work/bolt"
      binary=$work/bolt/jindou
      "$bolt/llvm-bolt" "$work/linked/jindou" -o "$binary" -instrument \
        --instrumentation-file="$work/bolt/samples" --instrumentation-file-append-pid
      bench/turns.py --rounds 1 --bench "$work/linked/jindou" Jindou="$binary"
      "$bolt/merge-fdata" "$work"/bolt/samples.*.fdata -o "$work/bolt/profile"
      "$bolt/llvm-bolt" "$work/linked/jindou" -o "$binary" -data="$work/bolt/profile" -icf=all \
        -reorder-blocks=ext-tsp -reorder-functions=cdsort -split-functions -split-all-cold -split-eh
      deploy/package/portable.sh "$binary"
      bench/turns.py --rounds 1 --load 1x1 --load wss Jindou="$binary"
      mv "$binary" "$work/jindou"
      ;;
    *) echo "error: unknown stage $1" && exit 2 ;;
  esac
  echo "finished stage $1"
}

require "$profdata" deploy/package/setup.sh
require "$bolt/merge-fdata" deploy/package/setup.sh
bench/turns.py --help >/dev/null || { echo "error: the load tests need Python $(<.python-version)" >&2 && exit 1; }
export JINDOU_PROFILE=dist
(($#)) || set -- instrument train libraries link bolt
for stage; do run_stage "$stage" >&2; done
[ "$stage" != bolt ] || echo "$work/jindou"
