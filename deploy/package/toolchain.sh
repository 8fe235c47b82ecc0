#!/usr/bin/env bash
# Installs GCC with glibc 2.17 from conda-forge into the target directory, and prints its prefix: toolchain.sh amd64|arm64
# PREFIX/sysroot also has the libraries that run the binary.
set -euo pipefail
cd "$(dirname "$0")/../.."
gcc=14.3.0 glibc=2.17
case ${1:-} in
  amd64) platform=linux-64 ;;
  arm64) platform=linux-aarch64 ;;
  *) echo "usage: $0 amd64|arm64" >&2 && exit 2 ;;
esac
prefix=$(realpath -m "${CARGO_TARGET_DIR:-target}/toolchains/$1-gcc$gcc-glibc$glibc")

if [ ! -e "$prefix/complete" ]; then
  rm -rf "$prefix"
  micromamba create -qy -p "$prefix" --override-channels -c conda-forge "gcc_impl_$platform=$gcc" "sysroot_$platform=$glibc" >&2
  # These specs would add the prefix to the binary's library search path.
  rm "$prefix"/lib/gcc/*/"$gcc/specs"
  ln -sr "$prefix"/*-conda-linux-gnu/sysroot "$prefix/sysroot"
  cp "$prefix"/lib/gcc/*/"$gcc/libgcc_s.so.1" "$prefix/sysroot/lib64/"
  touch "$prefix/complete"
fi
echo "$prefix"
