# All checks are in .ci/run, so that a contributor can run the same ones.
name: CI

on:
  push:
    branches: [main]
    tags: ["v*"]
  pull_request:
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  ci:
    strategy:
      fail-fast: false
      matrix:
        stage: [tests, slow, lint, manual, wheel, image, programs, oracles, releases, drills, sanitizers, branches, libraries, spread]
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # The compatibility tests take earlier releases from the history.
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - name: Allow the user namespaces in which the drills build their networks
        run: sudo sysctl --write kernel.apparmor_restrict_unprivileged_userns=0
      - name: Keep Debian's packages from starting their services
        run: |
          printf '#!/bin/sh\nexit 101\n' | sudo tee /usr/sbin/policy-rc.d
          sudo chmod +x /usr/sbin/policy-rc.d
      - run: bash .ci/run ${{ matrix.stage }}
