#!/usr/bin/env bash
# A RUSTC_WRAPPER that shortens the dev build in ways that Cargo's profiles cannot express.
is_test=false is_optimized=false
[[ " $* " != *" --test "* ]] || is_test=true
[[ " $* " != *" opt-level=1 "* ]] || is_optimized=true

# The instruction counts of these targets have a baseline, which depends on their settings.
case ${CARGO_CRATE_NAME:-}:$is_test in
  shard:true | jindou_core:false | jindou_model:false) exec "$@" ;;
esac

# CI builds once, so incremental compilation only costs time, and small units are optimized twice.
if [[ ${CI:-} ]]; then
  set -- "${@/#incremental=*/codegen-units=1}"
fi
# Cargo sets the level per package, so it would optimize a crate a second time for its unit tests.
if $is_test && $is_optimized; then
  exec "$@" -C opt-level=0
fi
exec "$@"
