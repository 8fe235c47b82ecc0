#!/usr/bin/env bash
# Prints a binary's architecture and the glibc that it needs, such as "amd64 2.17": portable.sh BINARY
# Fails if it would not load on every supported system. JINDOU_GLIBC_MAX admits a binary from a plain `cargo build`.
set -euo pipefail
binary=$1 glibc_max=${JINDOU_GLIBC_MAX:-2.17}
elf=$(LC_ALL=C readelf --wide --file-header --program-headers --dynamic --version-info "$binary")

fail() { echo "error: $binary $1" >&2 && exit 1; }
matches() { sed -n "s/$1/\1/p" <<<"$elf"; }
newest() { sort -V | tail -n 1; }
is_at_most() { [ "$(printf '%s\n' "$1" "$2" | newest)" = "$2" ]; }

case $(matches '^ *Machine: *\(.*\)') in
  *X86-64) arch=amd64 page_size=4096 ;;
  AArch64) arch=arm64 page_size=65536 ;;
  *) fail "is for neither amd64 nor arm64" ;;
esac

# Names such as GLIBC_ABI_DT_RELR sort after all numbers, and are rejected too.
glibc=$(matches '.*Name: GLIBC_\([^ ]*\).*' | newest)
[ -n "$glibc" ] || fail "is not linked dynamically with glibc"
is_at_most "$glibc" "$glibc_max" || fail "needs glibc $glibc, but the limit is $glibc_max: build it with deploy/package/compile.sh"
# Distributions with glibc 2.17 have GCC 4.8.
libgcc=$(matches '.*Name: GCC_\([^ ]*\).*' | newest)
is_at_most "$libgcc" 4.8.0 || fail "needs libgcc $libgcc"

for library in $(matches '.*(NEEDED).*\[\(.*\)\]'); do
  [[ $library =~ ^(lib(c|m|dl|rt|pthread|util|gcc_s)|ld-linux-.*)\.so ]] || fail "needs $library"
done
[[ ! $elf =~ \(R(UN)?PATH\) ]] || fail "searches a directory of the build machine for libraries"
# Without this header, stacks are executable, and before Linux 5.8 so is all data.
grep -q 'GNU_STACK.* RW ' <<<"$elf" || fail "has an executable stack"
for alignment in $(matches '^ *LOAD .* \(0x[0-9a-f]*\)$'); do
  ((alignment >= page_size)) || fail "cannot be loaded with pages of $page_size bytes"
done
echo "$arch $glibc"
