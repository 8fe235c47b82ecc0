#!/usr/bin/env bash
# Prints the licences of all that is in the binary: ours, those of the crates, of Rust's library and of the pages.
# Usage: licences.sh [amd64|arm64]
set -euo pipefail
cd "$(dirname "$0")/../.."
standard=$(rustc --print sysroot)/share/doc/rust/licenses
case ${1:-} in
  amd64) triple=x86_64-unknown-linux-gnu ;;
  arm64) triple=aarch64-unknown-linux-gnu ;;
  *) triple=$(rustc --print host-tuple) ;;
esac
crates=$(cargo tree --locked --package jindou --target "$triple" --edges normal,no-proc-macro --prefix none --no-dedupe --format '{p}|{l}' | sort -u)
declare -A seen

# Prints each text once.
texts() {
  local what=$1 sum file
  shift
  while read -r sum file; do
    if [ -n "${seen[$sum]:-}" ]; then
      printf '\nThe same text as of %s.\n' "${seen[$sum]}"
    else
      seen[$sum]=$what
      echo
      cat "$file"
    fi
  done < <(sha256sum "$@")
}

echo "Jindou: Apache-2.0"
texts Jindou LICENSE
while IFS='|' read -r package terms; do
  # Those of this repository have a path.
  [[ $package != *\(* ]] || continue
  package=${package/ v/-}
  printf '\n---- %s: %s\n' "$package" "$terms"
  folder=$(echo "${CARGO_HOME:-$HOME/.cargo}"/registry/src/*/"$package")
  # zstd is used under its BSD licence; its COPYING is the GPL alternative.
  mapfile -t files < <(find "$folder" -type f -iregex '.*/\(licen[sc]e\|unlicense\|copying\|copyright\|notice\)[^/]*' ! -name '*.rs' \
    ! -path '*/zstd/COPYING' | sort)
  # A package without a text of its own has the standard one. 0BSD asks for none.
  ((${#files[@]})) || for term in MIT Apache-2.0; do [[ $terms != *$term* ]] || files+=("$standard/$term.txt"); done
  ((${#files[@]} == 0)) || texts "$package" "${files[@]}"
done <<<"$crates"

printf -- '\n---- Rust'\''s standard library, by the Rust Project Contributors: MIT OR Apache-2.0\n'
texts Rust "$standard/MIT.txt"
find api/web -name node_modules -prune -o -name licences.txt -print | sort | while read -r file; do
  printf '\n---- The pages of %s\n\n' "$(dirname "$file")"
  cat "$file"
done
