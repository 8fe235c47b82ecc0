#!/usr/bin/env bash
# Packs a binary as a Debian package: deb.sh BINARY VERSION LICENCES FOLDER
# Runs as anybody on Debian with binutils. The package asks for the glibc that the binary needs.
set -euo pipefail
binary=$(realpath "$1") version=$2 licences=$(realpath "$3") out=$(realpath "$4")
cd "$(dirname "$0")/../.."
needs=$(deploy/package/portable.sh "$binary")
read -r arch glibc <<<"$needs"
umask 022
deb=$(mktemp -d)
trap 'rm -rf "$deb"' EXIT
chmod 755 "$deb"

install -D "$binary" "$deb/usr/bin/jindou"
install -D -m 644 "$licences" "$deb/usr/share/doc/jindou/copyright"
install -D -m 644 -t "$deb/usr/share/jindou" deploy/wk.yaml deploy/package/environment
install -d "$deb/etc/jindou" "$deb/lib/systemd/system"
sed 's,/usr/local/bin/,/usr/bin/,' deploy/jindou.service >"$deb/lib/systemd/system/jindou.service"
install -D -t "$deb/DEBIAN" deploy/package/{postinst,prerm,postrm}
# A version such as 0.2.0-rc.1 comes before 0.2.0.
sed "s/@VERSION@/${version/-/\~}/; s/@ARCH@/$arch/; s/@GLIBC@/$glibc/; s/@SIZE@/$(du -sk "$deb" | cut -f1)/" \
  deploy/package/control >"$deb/DEBIAN/control"
dpkg-deb --root-owner-group -Zgzip -z1 --build "$deb" "$out/jindou_${version}_$arch.deb"
