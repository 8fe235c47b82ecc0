#!/usr/bin/env bash
# Runs the scenarios on an arm64 binary under QEMU, with glibc 2.17: emulated.sh BINARY [ARGUMENTS OF run.py]
# Needs micromamba and qemu-user-static.
set -euo pipefail
binary=$(realpath "$1")
shift
cd "$(dirname "$0")/../.."
sysroot=$(deploy/package/toolchain.sh arm64)/sysroot
work=$(mktemp -d)
trap 'rm -r "$work"' EXIT

# This CPU is ARMv8.0, so a dependence on later instructions fails.
printf '#!/usr/bin/env bash\nexec qemu-aarch64-static -cpu cortex-a72 -L %q %q "$@"\n' "$sysroot" "$binary" >"$work/jindou"
chmod +x "$work/jindou"
"$work/jindou" --version
python3 -B tests/conformance/run.py --bin "$work/jindou" --servers 1 "$@"
echo "conformance passed on arm64"
