#!/usr/bin/env bash
# Packs one binary as a tarball, a Debian package and an image, with checksums: build.sh [BINARY [VERSION]]
# Writes to $JINDOU_PACKAGES, by default target/packages. Without a binary, it builds one with profiled.sh.
# Runs as root on Debian 12 with binutils, bolt-22 and buildah.
set -euo pipefail
binary=${1:+$(realpath "$1")}
cd "$(dirname "$0")/../.."
if [ -z "$binary" ]; then
  binary=$(deploy/package/profiled.sh)
fi
version=${2:-$("$binary" --version | cut -d' ' -f2)}
arch=$(dpkg --print-architecture)
out=$(realpath -m "${JINDOU_PACKAGES:-target/packages}")
mkdir -p "$out"

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
# Files get the time of the commit, so that the same binary gives the same packages.
SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct)}
export SOURCE_DATE_EPOCH
umask 022
deploy/package/licences.sh >"$work/licences.txt"

echo "Debian package"
package=jindou_${version}_$arch.deb
deploy/package/deb.sh "$binary" "$version" "$work/licences.txt" "$work"
glibc=$(dpkg-deb --field "$work/$package" Depends | sed 's/.*libc6 (>= \([0-9.]*\)).*/\1/')
if dpkg --compare-versions "$glibc" gt 2.36; then
  echo "$binary needs glibc $glibc, Debian 12 has 2.36: build it there" >&2
  exit 1
fi
mv "$work/$package" "$out/"

echo "tarball"
name=jindou-$version-linux-$arch
install -D "$binary" "$work/$name/jindou"
cp -r "$work/licences.txt" LICENSE README.md CHANGELOG.md SECURITY.md deploy docs "$work/$name/"
tar -C "$work" --sort=name --owner=0 --group=0 --numeric-owner --mtime="@$SOURCE_DATE_EPOCH" -c "$name" | gzip -n1 >"$out/$name.tar.gz"

echo "image"
deploy/package/root.sh "$binary" "$work/licences.txt" "$work/context/image"
store=(buildah --root "$work/storage" --runroot "$work/run" --storage-driver vfs)
# The folder stands for the stage that compiles.
"${store[@]}" build --quiet --format docker --timestamp "$SOURCE_DATE_EPOCH" --label "org.opencontainers.image.version=$version" \
  --build-context build="$work/context" --tag jindou --file deploy/Dockerfile "$work/context"
"${store[@]}" push --quiet jindou "docker-archive:$work/image.tar:jindou:latest"
gzip -n1 <"$work/image.tar" >"$out/jindou-$version-image-$arch.tar.gz"

cd "$out"
sha256sum "$name.tar.gz" "$package" "jindou-$version-image-$arch.tar.gz" | tee "jindou-$version.sha256"
