#!/usr/bin/env bash
# Runs the tests. Further arguments go to `cargo nextest run`, such as part of a test's name.
#
#   ./test.sh [quick]   the first tier, which needs only Rust, a C compiler and Python
#   ./test.sh slow      the other tests, after installing their tools
#   ./test.sh full      both
#   ./test.sh release   the tests that only the release check runs
#   ./test.sh AREA      the first tier of core, net, storage, cluster, api, bench, src, sim or xtask;
#                       with further arguments, both tiers
#   ./test.sh SUITE     a whole black-box suite: node, clusters or faults
#   ./test.sh all NAME  the tests with this name, from any tier
#   ./test.sh setup     only install the tools of `full`, and report what is still missing
#
# With --list as the second argument, it prints the tests instead.

# shellcheck disable=SC2329 # The probes are called through `needs`.
set -euo pipefail
cd "$(dirname "$0")"
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
export PATH="$target/tools/bin:$PATH:$HOME/.cargo/bin:/usr/sbin:$target/tools/usr/bin:$target/tools/usr/sbin"
export PYTHONPATH=$target/tools/python${PYTHONPATH:+:$PYTHONPATH}
export CARGO_TARGET_DIR=$target RUSTC_WRAPPER=${RUSTC_WRAPPER:-$PWD/tests/rustc.sh}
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
has_node() { has npm && node -e 'process.exit(Number(parseInt(process.versions.node) < 26))'; }
has_root() { [[ $EUID = 0 && -e /dev/net/tun && -e /dev/loop-control ]] && unshare --net --mount true; }
has_io_uring() { python3 -c 'import ctypes as c; exit(c.CDLL(None).syscall(425, 1, c.create_string_buffer(120)) < 0)'; }
has_io_controller() { [[ -w /sys/fs/cgroup/blkio ]] || { [[ -w /sys/fs/cgroup ]] && grep -qw io /sys/fs/cgroup/cgroup.subtree_control; }; }
has_nginx() { nginx -v && [[ -e $(dirname "$(type -P nginx)")/../lib/nginx/modules/ngx_stream_module.so ]]; }
has_baseline_cpu() { grep -qw avx2 /proc/cpuinfo && grep -qw aes /proc/cpuinfo; }

# Records that the tests of a filterset cannot run, unless a probe succeeds.
declare -A unmet=()
needs() {
  local what=$1 tests=$2
  shift 2
  "$@" 2>/dev/null && return
  echo "some tests need $what" >&2
  unmet[$what]=$tests
}

check_prerequisites() {
  needs "root, with network namespaces and loop devices" 'test(/(^|::)root::|_as_root$/)' has_root
  needs "Debian's apt" 'test(container_image::)' has apt-get
  needs "Node.js 26 and npm" 'test(/::npm_|browser::/)' has_node
  needs chromium-headless-shell 'test(/browser::(demo|first_app|manager|sync_client)_|outsider::/)' has chromium-headless-shell
  needs "Python with venv" 'test(::pypi_)' python3 -c 'import ensurepip, venv'
  needs "Python with PyYAML" 'test(outsider::)' python3 -c 'import yaml'
  needs "nginx with its stream module" 'test(reverse_proxy::)' has_nginx
  needs Prometheus 'test(/monitoring::(promtool|dashboard_and_alerts)_|outsider::/)' has prometheus promtool
  needs "git and setpriv" 'test(release_check::)' has git setpriv
  needs git 'test(/^(tidy|translations)::/)' has git
  needs valgrind 'test(instruction_counts)' has valgrind
  needs "a CPU with AVX2 and AES" 'test(instruction_counts)' has_baseline_cpu
  needs io_uring 'test(/falls_back_when_ring_memory_is_low|::shared_commits_/)' has_io_uring
  needs "the cgroup I/O controller" 'test(::shared_commits_)' has_io_controller
  needs "two CPUs" 'test(small_node_is_unpinned)' test "$(nproc)" -ge 2
  needs "16,384 open files (ulimit -Hn)" 'test(/abusive_clients::|hostile_input::|^idle_connections::/)' test "$(ulimit -Hn)" -ge 16384
  [[ ! ${CI:-} || ${#unmet[@]} = 0 ]] || fail "CI skips no test"
}

usage() { sed -n '2,/^$/s/^# \?//p' test.sh; }

fail() {
  echo "error: $1" >&2
  exit 1
}

nextest() { cargo nextest "$1" --locked --cargo-quiet --ignore-default-filter "${selection[@]}" "${@:2}"; }

# `default()` is the first tier, which .config/nextest.toml defines.
release='test(crate_wukong_easy_sdk_round_trip)'
selection=(--workspace --bins --tests) filter="not $release"
what=${1:-quick}
shift || true
case $what in
  quick) filter='default()' ;;
  slow) filter+=' and not default()' ;;
  full | setup) ;;
  release) selection=(--workspace --bin jindou --test node) filter=$release ;;
  core | net | storage | cluster | api | bench | sim | xtask)
    read -ra selection < <(select_directory "$what")
    (($#)) || filter='default()'
    ;;
  src) selection=(--lib --bins -p jindou -p jindou-features) ;;
  node | clusters | faults) selection=(--workspace --bin jindou --test "$what") filter+=" and binary($what)" ;;
  all) filter='all()' ;;
  help | -h | --help) usage && exit ;;
  *) usage >&2 && exit 2 ;;
esac

[[ ! " $* " =~ \ (-r|--release|--cargo-profile|--target)[\ =] && ! ${CARGO_BUILD_TARGET:-} ]] ||
  fail "to test another build of the server, set JINDOU_TEST_BINARY"
if [[ ${1:-} = --list ]]; then
  tests/setup.sh >&2
  nextest list -T oneline -E "$filter" "${@:2}"
  exit
fi
case $what in
  slow | full | setup) step tools tests/setup.sh full ;;
  *) step tools tests/setup.sh ;;
esac
python3 -c 'import sys; sys.exit(sys.version_info < (3, 15))' || fail "the tests need Python 3.15 or later"
[[ $filter = 'default()' || $what = release ]] || check_prerequisites
[[ $what != setup ]] || exit 0

if [[ ${selection[0]} = --workspace ]]; then
  # Unlike `cargo test`, this also builds the server.
  step build cargo build --locked "${selection[@]}"
  export JINDOU_TEST_BINARY=${JINDOU_TEST_BINARY:-$target/debug/jindou}
else
  step build cargo test --locked --no-run "${selection[@]}"
fi
if [[ ($what = slow || $what = full) && $# = 0 ]]; then
  step "documentation examples" cargo test --locked --quiet --workspace --doc
fi
runnable="($filter)"
for tests in "${unmet[@]}"; do runnable+=" - ($tests)"; done

# Most tests wait more than they compute.
export NEXTEST_TEST_THREADS=${NEXTEST_TEST_THREADS:-$((2 * $(nproc)))}
status=0
nextest run -E "$runnable" "$@" || status=$?
for need in "${!unmet[@]}"; do
  nextest list -T oneline -E "($filter) and (${unmet[$need]})" | sed "s|.*|SKIP &: needs $need|"
done
((status == 0)) || echo "replay a failed test with: ./test.sh all NAME --no-capture" >&2
exit "$status"
