# Runs seeds that no earlier night has run.  A failure prints the command that replays it.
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
