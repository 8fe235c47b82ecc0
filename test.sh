#!/usr/bin/env bash
# Runs the tests. Further arguments go to `cargo nextest run`, such as part of a test's name.
#
#   ./test.sh [all]   install missing tools, then run every test
#   ./test.sh AREA    test one directory: core, net, storage, cluster, api, bench, src, sim or xtask
#   ./test.sh SUITE   run one black-box suite: node, clusters or faults
#   ./test.sh setup   only install missing tools

# shellcheck disable=SC2329 # The probes are called through `needs`.
set -euo pipefail
cd "$(dirname "$0")"
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
export PATH="$target/tools/bin:$PATH:$HOME/.cargo/bin:/usr/sbin:$target/tools/usr/bin:$target/tools/usr/sbin"
source tests/step.sh

# Prints cargo's arguments for the packages under a directory, and for their tests.
select_directory() {
  cargo metadata --no-deps --format-version 1 | python3 -c '
import json, sys
metadata, words = json.load(sys.stdin), {"--package=jindou-features"}
for package in metadata["packages"]:
    if package["manifest_path"].startswith(metadata["workspace_root"] + "/" + sys.argv[1] + "/"):
        words.add("--package=" + package["name"])
        for target in package["targets"]:
            kind = target["kind"][0]
            if target["test"]:
                words.add("--lib" if kind == "lib" else "--" + kind + "=" + target["name"])
print(*sorted(words))' "$1"
}

has() { type -P "$@" >/dev/null; }
has_root() { [[ $EUID = 0 && -e /dev/net/tun && -e /dev/loop-control ]] && unshare --net --mount true; }
has_io_uring() { python3 -c 'import ctypes as c; exit(c.CDLL(None).syscall(425, 1, c.create_string_buffer(120)) < 0)'; }
has_nginx() { nginx -v && [[ -e $(dirname "$(type -P nginx)")/../lib/nginx/modules/ngx_stream_module.so ]]; }
has_baseline_cpu() { grep -w avx2 /proc/cpuinfo | grep -qw aes; }

# Skips the tests of a filterset unless a probe succeeds. Without this, they fail.
needs() {
  local what=$1 tests=$2
  shift 2
  "$@" 2>/dev/null && return
  if [[ ${CI:-} ]]; then
    echo "error: CI skips no test, and some need $what" >&2
    exit 1
  fi
  cargo nextest list --locked --cargo-quiet "${selection[@]}" -T oneline -E "$tests" | sed "s|.*|SKIP &: needs $what|"
  runnable+=" - ($tests)"
}

find_skips() {
  needs "root, with network namespaces and loop devices" 'test(/(^|::)root::|_as_root$/)' has_root
  needs mmdebstrap 'test(debian_package::)' has mmdebstrap
  needs "Debian's apt" 'test(container_image::)' has apt-get
  needs "Node.js and npm" 'test(/::npm_|browser::/)' has node npm
  needs Chromium 'test(/browser::(demo|first_app|manager)_/)' has chromium
  needs "Python with venv" 'test(/::pypi_|conformance::/)' /usr/bin/python3 -c 'import ensurepip, venv'
  needs "nginx with its stream module" 'test(reverse_proxy::)' has_nginx
  needs Prometheus 'test(/monitoring::(promtool|dashboard_and_alerts)_/)' has prometheus promtool
  needs valgrind 'test(instruction_counts)' has valgrind
  needs "a CPU with AVX2 and AES" 'test(instruction_counts)' has_baseline_cpu
  needs io_uring 'test(falls_back_when_ring_memory_is_low)' has_io_uring
  needs "two CPUs" 'test(small_node_is_unpinned)' test "$(nproc)" -ge 2
  needs "16,384 open files (ulimit -Hn)" 'test(/abusive_clients::|hostile_input::/)' test "$(ulimit -Hn)" -ge 16384
}

area=${1:-all}
shift || true
step tools tests/setup.sh
case $area in
  all) selection=(--workspace --tests) ;;
  core | net | storage | cluster | api | bench | sim | xtask) read -ra selection < <(select_directory "$area") ;;
  src) selection=(--lib --bins -p jindou -p jindou-features) ;;
  node | clusters | faults) selection=(--workspace --test "$area") ;;
  setup) exit ;;
  *)
    sed -n '2,7s/^# \?//p' "$0" >&2
    exit 2
    ;;
esac
if [[ $area != all && $# = 0 ]]; then
  export NEXTEST_PROFILE=area
fi

step build cargo test --locked --no-run "${selection[@]}"
if [[ $area = all && $# = 0 ]]; then
  step "documentation examples" cargo test --locked --quiet --workspace --doc
fi
runnable='all()'
skips=$(mktemp)
trap 'rm "$skips"' EXIT
find_skips >"$skips"

# Most tests wait more than they compute.
export NEXTEST_TEST_THREADS=${NEXTEST_TEST_THREADS:-$((2 * $(nproc)))}
status=0
cargo nextest run --locked --cargo-quiet "${selection[@]}" -E "$runnable" "$@" || status=$?
cat "$skips"
((status == 0)) || echo "replay a failed test with: ./test.sh $area NAME --no-capture" >&2
exit "$status"
