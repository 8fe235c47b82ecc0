#!/usr/bin/env bash
# Packs an amd64 or arm64 binary as a tarball, a Debian package and an image, with checksums: build.sh BINARY [VERSION]
# The binary comes from profiled.sh or compile.sh. Writes to $JINDOU_PACKAGES, by default target/packages.
# Runs as root on Debian 12. setup.sh installs the tools.
set -euo pipefail
binary=$(realpath "${1:?usage: $0 BINARY [VERSION]}")
cd "$(dirname "$0")/../.."
arch=$(deploy/package/portable.sh "$binary" | cut -d' ' -f1)
out=$(realpath -m "${JINDOU_PACKAGES:-target/packages}")
mkdir -p "$out"

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
# Files get the time of the commit, so that the same binary gives the same packages.
SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct)}
export SOURCE_DATE_EPOCH
umask 022
deploy/package/licences.sh "$arch" >"$work/licences.txt"
deploy/package/root.sh "$binary" "$work/licences.txt" "$work/context/image" "$arch"
version=${2:-$(deploy/package/run.sh "$arch" "$work/context/image" "$binary" --version | cut -d' ' -f2)}

echo "Debian package"
package=jindou_${version}_$arch.deb
deploy/package/deb.sh "$binary" "$version" "$work/licences.txt" "$out"

echo "tarball"
name=jindou-$version-linux-$arch
install -D "$binary" "$work/$name/jindou"
cp -R "$work/licences.txt" LICENSE ./*.md deploy docs "$work/$name/"
tar -C "$work" --sort=name --owner=0 --group=0 --numeric-owner --mtime="@$SOURCE_DATE_EPOCH" -c "$name" | gzip -n1 >"$out/$name.tar.gz"

echo "image"
store=(buildah --root "$work/storage" --runroot "$work/run" --storage-driver vfs)
# The folder stands for the stage that compiles.
"${store[@]}" build --quiet --format docker --timestamp "$SOURCE_DATE_EPOCH" --label "org.opencontainers.image.version=$version" \
  --platform "linux/$arch" --build-context build="$work/context" --tag jindou --file deploy/Dockerfile "$work/context"
"${store[@]}" push --quiet jindou "docker-archive:$work/image.tar:jindou:latest"
gzip -n1 <"$work/image.tar" >"$out/jindou-$version-image-$arch.tar.gz"

cd "$out"
sha256sum "$name.tar.gz" "$package" "jindou-$version-image-$arch.tar.gz" | tee "jindou-$version-$arch.sha256"
echo "packed jindou $version for $arch"
