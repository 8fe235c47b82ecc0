#!/usr/bin/env bash
# Runs a program, under QEMU with the libraries in ROOT if it is not for this machine: run.sh ARCH ROOT PROGRAM [ARGUMENTS]
set -euo pipefail
case $1 in
  "$(dpkg --print-architecture)") exec "${@:3}" ;;
  arm64) exec qemu-aarch64-static -L "${@:2}" ;;
  *) echo "error: this machine cannot run $1 programs" >&2 && exit 1 ;;
esac
