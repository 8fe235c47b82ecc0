name: Test
on:
  pull_request:
  # Pull requests can read only their own caches and those of main.
  push:
    branches: [main]
permissions:
  contents: read
concurrency:
  group: test-${{ github.ref }}
  cancel-in-progress: true

jobs:
  first-tier:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    env:
      CARGO_INCREMENTAL: 0
    steps:
      - uses: actions/checkout@v5
        with: { persist-credentials: false }
      - uses: actions/setup-python@v6
      - uses: mamba-org/setup-micromamba@v3
        with: { init-shell: none, environment-name: gcc, create-args: gcc=16 }
      - run: echo "$MAMBA_ROOT_PREFIX/envs/gcc/bin" >> "$GITHUB_PATH"
      - uses: actions/cache@v5
        with:
          path: |
            ~/.cargo/registry
            target
          key: test-${{ hashFiles('rust-toolchain.toml', 'Cargo.toml', 'Cargo.lock', '.config/nextest.toml') }}
      - run: ./test.sh
