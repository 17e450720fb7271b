#!/bin/sh
# Builds a manylinux wheel with one Python, and tests it with another: a cluster, the C code against its twins,
# and the example project of docs/using/python-testing.md.
# Usage: tests/wheel.sh BUILDING_PYTHON RUNNING_PYTHON
set -eu

root=$(cd "$(dirname "$0")/.." && pwd)
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

mkdir "$work/run" "$work/example"
cd "$root"
cp -R tests native pyproject.toml "$work/run" # without the package, so that the tests import the wheel's
PYTHON=$1 DIST=$work sh deploy/wheels.sh
"$2" -m venv "$work/venv"
"$work/venv/bin/pip" install --quiet --only-binary :all: "$(echo "$work"/redraft-*manylinux*.whl)[test]" anyio pytest-asyncio

cd "$work/run"
unset PYTHONPATH
"$work/venv/bin/redraft" version
"$work/venv/bin/pytest" --no-skips tests/project/test_standard_library.py tests/accel/test_native.py \
    tests/accel/test_lua.py tests/storage/engine/test_native_hash_engine.py tests/cluster/clients/test_redis_py.py

cd "$work/example" # a project of its own, whose pytest finds the plugin by itself
"$work/venv/bin/python" "$root/tests/testing/example_project.py" "$root/docs/using/python-testing.md" .
cp "$root/tests/testing/event_loops.py" test_event_loops.py
PYTEST_ADDOPTS='' "$work/venv/bin/pytest" -q -W error -o asyncio_default_fixture_loop_scope=function
