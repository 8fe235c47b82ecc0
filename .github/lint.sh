#!/usr/bin/env bash
# Checks the workflows with actionlint, which it installs with micromamba unless it is on the PATH.
set -euo pipefail
cd "$(dirname "$0")/.."
prefix=$(realpath -m "${CARGO_TARGET_DIR:-target}/tools/actionlint")
PATH=$PATH:$prefix/bin
type -P actionlint >/dev/null || micromamba create -qy -p "$prefix" --override-channels -c conda-forge actionlint=1.7.12
actionlint .github/workflows/*.yml

# actionlint does not notice a renamed script.
grep -ohE '[.a-z_/-]+\.(sh|py)\b|\.ci/run' .github/workflows/*.yml | while read -r script; do
  [ -x "$script" ] || { echo "error: a workflow calls $script, which is missing or not executable" >&2 && exit 1; }
done
