# The tag is "v" and the version in Cargo.toml. With another version, nothing is published.
name: Release
on:
  push:
    tags: ["v[0-9]*"]
permissions:
  contents: read
defaults:
  run: { shell: bash }

jobs:
  packages:
    strategy:
      matrix:
        include:
          - arch: amd64
            compile: deploy/package/profiled.sh
            binary: target/profiled/jindou
          - arch: arm64
            compile: deploy/package/compile.sh arm64
            binary: target/aarch64-unknown-linux-gnu/dist/jindou
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    container:
      image: rust:1.100.1-bookworm
      # The load tests use io_uring, the checks create namespaces, and both store data in /tmp.
      options: --privileged --init --volume /tmp
      # The checkout belongs to the runner's user.
      env: { GIT_CONFIG_COUNT: 1, GIT_CONFIG_KEY_0: safe.directory, GIT_CONFIG_VALUE_0: "*" }
    steps:
      - uses: actions/checkout@v5
        with: { persist-credentials: false }
      # The Python of actions/setup-python needs the runner's glibc, which is newer than the container's.
      - uses: mamba-org/setup-micromamba@v3
        with: { init-shell: none, environment-name: tools, create-args: python=3.15 }
      - run: echo "$MAMBA_ROOT_PREFIX/envs/tools/bin" >> "$GITHUB_PATH"
      - run: deploy/package/setup.sh
      - run: ${{ matrix.compile }}
      - run: tests/guide/old_glibc.py ${{ matrix.binary }}
      - if: matrix.arch == 'arm64'
        run: tests/conformance/emulated.sh ${{ matrix.binary }}
      - run: deploy/package/build.sh ${{ matrix.binary }}
      - if: matrix.arch == 'amd64'
        run: tests/guide/install.py target/packages
      - uses: actions/upload-artifact@v7
        with:
          name: packages-${{ matrix.arch }}
          path: target/packages
          if-no-files-found: error

  publish:
    needs: packages
    # This image includes buildah and gh.
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    permissions:
      contents: write
      packages: write
    steps:
      - uses: actions/checkout@v5
        with: { persist-credentials: false }
      - uses: actions/download-artifact@v8
        with: { path: packages, merge-multiple: true }
      - uses: actions/setup-node@v5
        with: { node-version: 26 }
      - run: JINDOU_PACKAGES=packages deploy/package/client.sh
      - env:
          REGISTRY_USER: ${{ github.actor }}
          REGISTRY_PASSWORD: ${{ github.token }}
        run: >-
          sudo --preserve-env=REGISTRY_USER,REGISTRY_PASSWORD
          deploy/package/push.sh packages "${GITHUB_REF_NAME#v}" "docker://ghcr.io/${GITHUB_REPOSITORY,,}:${GITHUB_REF_NAME#v}"
      - env:
          GH_TOKEN: ${{ github.token }}
        run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes "See CHANGELOG.md." packages/*
