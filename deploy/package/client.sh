#!/usr/bin/env bash
# Packs the sync client as an npm package, with a checksum. Needs npm, but no network.
# Writes to $JINDOU_PACKAGES, by default target/packages.
set -euo pipefail
cd "$(dirname "$0")/../.."
out=$(realpath -m "${JINDOU_PACKAGES:-target/packages}")
mkdir -p "$out"

version=$(sed -n 's/^version = "\(.*\)"$/\1/p' Cargo.toml)
client=$(node -p 'require("./api/web/dist/client/package.json").version')
if [ "$client" != "$version" ]; then
  echo "the sync client has version $client, but the server has $version: edit api/web/src/client/package.json and run \`npm run build\` in api/web" >&2
  exit 1
fi

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cp api/web/dist/client/* LICENSE "$work"
cd "$out"
package=$(npm pack --offline --loglevel error "$work")
sha256sum "$package" | tee "${package%.tgz}.sha256"
