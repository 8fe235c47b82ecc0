#!/usr/bin/env bash
# Makes the image's root file system of a few Debian packages, unpacked: root.sh BINARY LICENCES FOLDER [ARCH]
set -euo pipefail
binary=$(realpath "$1") licences=$(realpath "$2")
mkdir -p "$3"
root=$(realpath "$3")
scripts=$(realpath "$(dirname "$0")") native=$(dpkg --print-architecture)
arch=${4:-$native}
umask 022

packages=$(mktemp -d)
trap 'rm -rf "$packages"' EXIT
cd "$packages"
apt=(apt-get -qq -o APT::Sandbox::User=root)
if [ "$arch" != "$native" ]; then
  # Private package lists leave the machine's configuration unchanged.
  mkdir -p lists/partial
  apt+=(-o "APT::Architecture=$arch" -o "APT::Architectures=$arch" -o "Dir::State::Lists=$packages/lists"
    -o Dir::State::Status=/dev/null -o "Dir::Cache=$packages")
  "${apt[@]}" update
fi
fetch() { "${apt[@]}" download busybox ca-certificates libc6 libgcc-s1 tzdata; }
# What an old list names may be gone.
fetch || { "${apt[@]}" update && fetch; }
for package in *.deb; do dpkg-deb --extract "$package" "$root"; done

cd "$root"
rm -rf usr/lib/*/gconv
# Since Debian 13, packages have these only under /usr.
for dir in bin sbin lib lib64; do
  [ -e "$dir" ] || { mkdir -p "usr/$dir" && ln -s "usr/$dir" "$dir"; }
done
chmod 755 .
install -d etc home tmp usr/local/bin
chmod 1777 tmp
# Whoever a compose file names by `user:` passes through /root to the volume.
install -d -m 711 root
install -d root/wukongim
"$scripts/run.sh" "$arch" "$root" bin/busybox --list-full | while read -r tool; do
  mkdir -p "$(dirname "$tool")"
  [ -e "$tool" ] || ln -s /bin/busybox "$tool"
done
cat usr/share/ca-certificates/mozilla/*.crt >etc/ssl/certs/ca-certificates.crt
echo "hosts: files dns" >etc/nsswitch.conf
printf '%s\n' root:x:0:0::/root:/bin/sh jindou:x:10001:10001::/root:/bin/sh >etc/passwd
printf '%s\n' root:x:0: jindou:x:10001: >etc/group

install "$binary" usr/local/bin/jindou
# Under this name, the binary prepares the volumes and leaves root before it starts the node.
ln -s /usr/local/bin/jindou home/app
install -D -m 644 "$licences" usr/share/doc/jindou/copyright
