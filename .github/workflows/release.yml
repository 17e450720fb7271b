# Builds and tests the files of a release, and keeps them as artifacts of the run.  It publishes nothing.
# docs/internals/releasing.md has the steps before and after.
name: Release

on:
  workflow_dispatch:

permissions:
  contents: read

jobs:
  build:
    strategy:
      fail-fast: false
      matrix:
        include:
          - { architecture: x86_64, runner: ubuntu-24.04 }
          - { architecture: aarch64, runner: ubuntu-24.04-arm }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 45
    env:
      ARCHITECTURE: ${{ matrix.architecture }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Build the wheel on Debian 12, whose glibc is older than the runner's
        run: |
          mkdir dist
          docker run --rm --volume "$PWD:/src:ro" --volume "$PWD/dist:/dist" --env DIST=/dist \
            python:3.11-bookworm /src/deploy/wheels.sh
      - name: Test the wheel with the locked dependencies
        run: |
          python3 -m venv "$RUNNER_TEMP/wheel"
          # The package stays behind, so that the tests import the wheel's.
          cp -R tests native pyproject.toml "$RUNNER_TEMP/wheel"
          cd "$RUNNER_TEMP/wheel"
          bin/pip install --only-binary :all: --require-hashes -r "$GITHUB_WORKSPACE/deploy/lock/run.txt"
          bin/pip install --only-binary :all: "$(ls "$GITHUB_WORKSPACE"/dist/*.whl)[test]"
          bin/python tests/deploy/smoke.py
          bin/pytest -m 'not slow' tests/accel tests/storage/engine/test_native_*.py \
            tests/compatibility/test_entries.py tests/compatibility/test_data_directories.py
      - name: Test the install for production
        run: |
          deploy/install.sh "$RUNNER_TEMP/production"
          "$RUNNER_TEMP/production/bin/python" tests/deploy/smoke.py
      - name: Build and test the image
        run: |
          image=redraft:$GITHUB_SHA-$ARCHITECTURE
          docker build --pull --tag "$image" .
          docker run --detach --network none --env REDRAFT_PROTECTED_MODE=no --name node "$image"
          docker exec node python -c "$(cat tests/deploy/smoke.py)" 6379 || { docker logs node; exit 1; }
          docker save --output "dist/redraft-image-$ARCHITECTURE.tar" "$image"
      - run: sha256sum redraft-* >"SHA256SUMS-$ARCHITECTURE"
        working-directory: dist
      - uses: actions/upload-artifact@v7
        with:
          name: redraft-${{ matrix.architecture }}
          path: dist
          if-no-files-found: error
