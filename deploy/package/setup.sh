#!/usr/bin/env bash
# Installs the tools that build and test the packages, except Rust, Python and micromamba. Runs as root on Debian 12.
set -euo pipefail
cd "$(dirname "$0")/../.."
apt-get -q update
DEBIAN_FRONTEND=noninteractive apt-get -qy -o DPkg::Lock::Timeout=600 install --no-install-recommends \
  binutils bolt-22 buildah gpg iproute2 mmdebstrap openssl qemu-user-static
[ "${LLVM_PROFDATA:-}" ] || rustup component add llvm-tools
