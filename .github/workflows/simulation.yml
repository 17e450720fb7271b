# Runs the simulator and every part of the campaign with seeds that no earlier night has had.
# A failure prints the command or the seed that repeats it.
name: Simulation

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  simulate:
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: python3 -m venv .venv && .venv/bin/pip install .
      - run: |
          first=$((GITHUB_RUN_NUMBER * 1000000))
          .venv/bin/redraft simulate --seeds "$first-$((first + 7999))"

  campaign:
    strategy:
      fail-fast: false
      matrix:
        part: [commands, nodes, simulator, planted, room, faults, clusters, copies, upgrades, programs]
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
      - name: Allow the user namespaces in which the tests mount small disks
        run: sudo sysctl --write kernel.apparmor_restrict_unprivileged_userns=0
      - name: Keep Debian's packages from starting their services
        run: |
          printf '#!/bin/sh\nexit 101\n' | sudo tee /usr/sbin/policy-rc.d
          sudo chmod +x /usr/sbin/policy-rc.d
      - run: bash .ci/run --campaign --part ${{ matrix.part }} --seed "$((GITHUB_RUN_NUMBER * 1000000))"
