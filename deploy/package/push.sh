#!/usr/bin/env bash
# Joins the amd64 and arm64 images from build.sh into one multi-architecture image: push.sh FOLDER VERSION DESTINATION
# DESTINATION is docker://REGISTRY/NAME:TAG, or dir:FOLDER. A registry needs `buildah login`, or REGISTRY_USER and REGISTRY_PASSWORD.
set -euo pipefail
packages=$1 version=$2 destination=$3
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
store=(buildah --root "$work/storage" --runroot "$work/run" --storage-driver vfs)

"${store[@]}" manifest create combined
for arch in amd64 arm64; do
  (cd "$packages" && sha256sum --check --quiet "jindou-$version-$arch.sha256")
  gzip -d <"$packages/jindou-$version-image-$arch.tar.gz" >"$work/$arch.tar"
  "${store[@]}" manifest add combined "docker-archive:$work/$arch.tar"
done

if [ -n "${REGISTRY_USER:-}" ]; then
  export REGISTRY_AUTH_FILE=$work/auth.json
  "${store[@]}" login --username "$REGISTRY_USER" --password-stdin "$(cut -d/ -f3 <<<"$destination")" <<<"$REGISTRY_PASSWORD"
fi
# The OCI format has no health check.
"${store[@]}" manifest push --quiet --all --format v2s2 combined "$destination"
echo "pushed jindou $version for amd64 and arm64 to $destination"
