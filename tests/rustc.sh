#!/usr/bin/env bash
# A RUSTC_WRAPPER that leaves the test targets of the dev profile unoptimized. Cargo sets the level
# per package, so it would optimize core, cluster and net a second time for their unit tests.
# The `shard` target keeps its level, because its instruction counts have a baseline.
if [[ " $* " = *" --test "* && " $* " = *" opt-level=1 "* && ${CARGO_CRATE_NAME:-} != shard ]]; then
  exec "$@" -C opt-level=0
fi
exec "$@"
