#!/bin/sh
# Builds one manylinux wheel with the newest Python, and tests it at both ends of what pyproject.toml allows: on the
# oldest Python with the lowest version of each dependency, and on the newest Python with the newest versions.
# Each runs clusters on every engine, the C code against its twins, and the example of docs/using/python-testing.md.
# The newest Python needs pip.
# Usage: tests/wheel.sh NEWEST_PYTHON OLDEST_PYTHON
set -eu

newest=${1:?name the newest Python} oldest=${2:?name the oldest Python}
root=$(cd "$(dirname "$0")/.." && pwd)
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
unset PYTHONPATH

# Prints each dependency with its lower bound as the only version, and fails if one has no such bound.
lowest_versions() {
    "$oldest" - <<'END'
import tomllib
with open("pyproject.toml", "rb") as file:
    for requirement in tomllib.load(file)["project"]["dependencies"]:
        assert ">=" in requirement, f"{requirement} has no lower bound."
        print(requirement.replace(">=", "==", 1))
END
}

# The arguments are a name, a Python, and options for pip.
test_wheel() (
    name=$1 python=$2 bin=$work/$1/bin
    shift 2
    echo "The wheel on $("$python" --version), with the $name versions of its dependencies:"
    set -- --quiet --only-binary :all: "$@" 'anyio[trio]' pytest-asyncio
    "$python" -m venv --without-pip "$work/$name"
    # uv installs the dependencies in a fraction of pip's time.  pip checks them against the wheel's requirements.
    if command -v uv >/dev/null; then uv pip install --python "$bin/python" "$@" -r pyproject.toml --extra test; fi
    "$newest" -m pip --python "$bin/python" install "$@" "$(echo "$work"/redraft-*manylinux*.whl)[test]"

    cd "$work/run"
    "$bin/redraft" version
    "$bin/python" tests/deploy/smoke.py
    "$bin/pytest" --no-skips tests/project/test_standard_library.py tests/accel/test_native.py \
        tests/accel/test_lua.py tests/storage/engine/test_native_hash_engine.py tests/cluster/clients/test_redis_py.py \
        tests/node/transport/test_peers_tls.py

    mkdir "$work/$name-example"
    cd "$work/$name-example" # In a project of its own, pytest has to find the plugin by itself.
    "$bin/python" "$root/tests/testing/example_project.py" "$root/docs/using/python-testing.md" .
    cp "$root/tests/testing/event_loops.py" test_event_loops.py
    PYTEST_ADDOPTS='' "$bin/pytest" -q -W error -o asyncio_default_fixture_loop_scope=function
)

cd "$root"
mkdir "$work/run"
cp -R tests native pyproject.toml "$work/run" # The package stays behind, so that the tests import the wheel's.
lowest_versions >"$work/lowest.txt"
PYTHON=$newest DIST=$work sh deploy/wheels.sh
test_wheel lowest "$oldest" --constraint "$work/lowest.txt"
test_wheel newest "$newest"
