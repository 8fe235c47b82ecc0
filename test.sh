#!/usr/bin/env bash
# Runs the tests.
#
#   ./test.sh         install missing system packages, then run every test
#   ./test.sh quick   run the tests that start no node: the check after an edit
#   ./test.sh setup   only install missing system packages
set -euo pipefail
cd "$(dirname "$0")"
export PATH="$PATH:$HOME/.cargo/bin:/usr/sbin"

# Installs missing Debian packages. The tests themselves install only under target/.
setup() {
  local missing=() pair apt
  for pair in cargo:rustup cc:gcc git:git node:nodejs npm:npm ip:iproute2 chromium:chromium valgrind:valgrind \
    nginx:nginx mmdebstrap:mmdebstrap gpg:gpg mkfs.ext4:e2fsprogs mount:mount kill:procps prometheus:prometheus; do
    type -P "${pair%:*}" >/dev/null || missing+=("${pair#*:}")
  done
  [ -e /usr/include/stdio.h ] || missing+=(libc6-dev)
  [ -e /usr/lib/nginx/modules/ngx_stream_module.so ] || missing+=(libnginx-mod-stream)
  /usr/bin/python3 -c 'import ensurepip, venv' 2>/dev/null || missing+=(python3 python3-venv)
  ((${#missing[@]})) || return 0

  if ! command -v apt-get >/dev/null; then
    echo "warning: some tests need the equivalents of these Debian packages: ${missing[*]}" >&2
    return 0
  fi
  echo "== installing system packages: ${missing[*]}"
  apt=(env DEBIAN_FRONTEND=noninteractive apt-get -q -o DPkg::Lock::Timeout=600)
  if ((EUID != 0)); then
    sudo true
    apt=(sudo "${apt[@]}")
  fi
  # Automatic updates hold apt's locks on a new machine, and `update` does not wait for its lock.
  for _ in {1..60}; do
    "${apt[@]}" update && break
    sleep 10
  done
  "${apt[@]}" install -y --no-install-recommends ca-certificates "${missing[@]}"
}

# Always selects the whole workspace: -p would rebuild dependencies with other features.
cargo_test() { cargo test --workspace --locked "$@"; }

integration_targets() {
  cargo metadata --no-deps --format-version 1 | python3 -c '
import json, sys
packages = json.load(sys.stdin)["packages"]
print(*sorted({t["name"] for p in packages for t in p["targets"] if t["kind"] == ["test"]}))'
}

# Simulator runs use virtual time, so they can take the CPU time that the other tests leave idle.
all() {
  local simulated=() others=() targets name simulator status=0
  local log=${CARGO_TARGET_DIR:-target}/simulator-tests.log
  targets=$(integration_targets)
  for name in $targets; do
    case $name in
      seeds | regressions | injected_bugs) simulated+=(--test "$name") ;;
      *) others+=(--test "$name") ;;
    esac
  done

  cargo_test --no-run
  cargo_test --doc || status=1
  nice -n 19 cargo test --workspace --locked --no-fail-fast "${simulated[@]}" >"$log" 2>&1 &
  simulator=$!
  cargo_test --no-fail-fast --lib --bins "${others[@]}" || status=1
  wait "$simulator" || status=1
  cat "$log"
  ((status == 0)) || echo "error: some tests failed; search the output for FAILED" >&2
  return "$status"
}

# Most tests wait more than they compute.
export RUST_TEST_THREADS=${RUST_TEST_THREADS:-$((2 * $(nproc)))}

case ${1:-all} in
  all)
    setup
    all
    ;;
  quick) cargo_test --lib --bin xtask --test shard --test wire ;;
  setup) setup ;;
  *)
    echo "usage: ./test.sh [quick | setup]" >&2
    exit 2
    ;;
esac
