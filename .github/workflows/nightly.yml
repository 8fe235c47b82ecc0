name: Nightly
on:
  schedule:
    - cron: "17 19 * * *"
  workflow_dispatch:
permissions:
  contents: read

jobs:
  lints-and-full-tier:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    container:
      image: rust:1.100.1-bookworm
      # The tests create namespaces, loop devices and cgroups, and store data in /tmp. A private
      # cgroup namespace has no I/O controller.
      options: --privileged --cgroupns=host --init --volume /dev:/dev --volume /tmp
      # The checkout belongs to the runner's user.
      env: { GIT_CONFIG_COUNT: 1, GIT_CONFIG_KEY_0: safe.directory, GIT_CONFIG_VALUE_0: "*" }
    steps:
      - uses: actions/checkout@v5
        with: { fetch-depth: 0, persist-credentials: false }
      - uses: actions/setup-node@v5
        with: { node-version: 26 }
      # The Python of actions/setup-python needs the runner's glibc, which is newer than the container's.
      - uses: mamba-org/setup-micromamba@v3
        with: { init-shell: none, environment-name: tools, create-args: gcc=16 python=3.15 }
      - run: echo "$MAMBA_ROOT_PREFIX/envs/tools/bin" >> "$GITHUB_PATH"
      - run: .ci/run
