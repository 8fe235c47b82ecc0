#!/usr/bin/env bash
# Installs the test runner into target/tools. With `full`, also installs the tools of the slow tests,
# as far as this user can. Starts no service.
set -euo pipefail
cd "$(dirname "$0")/.."
tools=$(realpath -m "${CARGO_TARGET_DIR:-target}/tools")
export PATH="$PATH:$HOME/.cargo/bin:/usr/sbin:$tools/bin:$tools/usr/bin:$tools/usr/sbin"

# Prints the package of each PROGRAM:PACKAGE pair whose program is missing.
missing() {
  local pair
  for pair; do type -P "${pair%:*}" >/dev/null || echo "${pair#*:}"; done
}

install_packages() {
  local packages apt=(env DEBIAN_FRONTEND=noninteractive SYSTEMD_OFFLINE=1 apt-get -q -o DPkg::Lock::Timeout=600)
  mapfile -t packages < <(
    missing cargo:rustup cc:gcc git:git chromium-headless-shell:chromium-headless-shell valgrind:valgrind kill:procps
    ((EUID != 0)) || missing ip:iproute2 mkfs.ext4:e2fsprogs mount:mount
    [ -e /usr/include/stdio.h ] || echo libc6-dev
  )
  ((${#packages[@]})) || return 0
  echo "installing Debian packages: ${packages[*]}"
  if ((EUID != 0)); then
    sudo true || return 1
    apt=(sudo "${apt[@]}")
  fi
  # Automatic updates hold apt's locks on a new machine, and `update` does not wait for its lock.
  for _ in {1..60}; do
    "${apt[@]}" update && break
    sleep 10
  done
  "${apt[@]}" install -y --no-install-recommends ca-certificates "${packages[@]}"
}

# Installing these packages would enable their services, so they are only unpacked.
unpack_servers() {
  local packages package work=$tools/apt
  local apt=(-q -o "Dir::State::Lists=$work/lists" -o "Dir::Cache=$work" -o "APT::Sandbox::User=$(id -un)")
  mapfile -t packages < <(missing nginx:nginx nginx:libnginx-mod-stream prometheus:prometheus promtool:promtool)
  ((${#packages[@]})) || return 0
  echo "unpacking Debian packages into $tools: ${packages[*]}"
  mkdir -p "$work/lists/partial"
  apt-get "${apt[@]}" update || return 1
  for package in "${packages[@]}"; do
    # Before Debian 13, promtool is part of prometheus.
    apt-cache "${apt[@]}" show "$package" &>/dev/null || continue
    (cd "$work" && apt-get "${apt[@]}" download "$package" && dpkg-deb -x "$package"_*.deb "$tools") || return 1
  done
  rm -r "$work"
}

install_python_packages() {
  PYTHONPATH=$tools/python python3 -c 'import yaml' 2>/dev/null ||
    python3 -m pip install -q --upgrade --target "$tools/python" -r tests/guide/requirements.txt
}

# conda-forge has a binary. Compiling it takes several minutes.
install_nextest() {
  local version
  cargo nextest show-config version &>/dev/null && return
  version=$(sed -n 's/^nextest-version = "\(.*\)"/\1/p' .config/nextest.toml)
  echo "installing cargo-nextest $version into $tools"
  if type -P micromamba >/dev/null && micromamba create -qy -p "$tools/conda" -c conda-forge "cargo-nextest=$version"; then
    mkdir -p "$tools/bin"
    ln -sf ../conda/bin/cargo-nextest "$tools/bin/"
  else
    CARGO_PROFILE_DEV_DEBUG=false cargo install --debug --force --locked --root "$tools" "cargo-nextest@$version"
  fi
}

if [[ ${1:-} = full ]] && type -P apt-get >/dev/null; then
  install_packages || echo "warning: the packages were not installed" >&2
  unpack_servers || echo "warning: the packages were not unpacked" >&2
fi
[[ ${1:-} != full ]] || install_python_packages || echo "warning: PyYAML was not installed" >&2
install_nextest
