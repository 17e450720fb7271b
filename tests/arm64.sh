#!/bin/sh
# Runs the tests of the C code on an aarch64 wheel, with Debian 12's arm64 Python under qemu-user.
# It needs mmdebstrap, qemu-user and the cross compiler, and root or user namespaces.  It changes no binfmt setting.
#
# It takes about eight CPU-minutes, with Python 3.11 and the arm64 wheels of all dependencies.  The tests
# compare the C code with its Python versions, replay logs that were recorded on x86-64, and start a node on a
# data directory from x86-64.  Slow tests and sanitizers are left out.  Further arguments select other tests.
#
# Usage: tests/arm64.sh WHEEL [PYTEST_ARGUMENT...]
set -eu

wheel=$(realpath -e "${1:?name a wheel from deploy/wheels.sh aarch64}")
shift
cd "$(dirname "$0")/.."
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

mkdir "$work/root" "$work/run"
cp -R tests native pyproject.toml "$work/run" # The package stays behind, so that the tests import the wheel's.
mmdebstrap --quiet --variant=extract --architectures=arm64 --include=python3,libstdc++6 bookworm - \
    | tar -x -C "$work/root" --exclude=./dev
python3 -m venv "$work/installer"
# redis-py needs async-timeout on Debian 12, but pip decides that by the Python that runs it.
"$work/installer/bin/pip" install --quiet --no-compile --only-binary :all: --python-version 3.11 \
    --platform=manylinux2014_aarch64 $(seq -f --platform=manylinux_2_%g_aarch64 17 36) \
    --target "$work/root/usr/lib/python3/dist-packages" "$wheel[test]" async-timeout

# Python takes this script for its own executable, so the nodes that tests start are emulated too.
python=$work/root/usr/bin/python
cat >"$python" <<END
#!/bin/sh
exec qemu-aarch64 -cpu neoverse-n1 -L "$work/root" -0 "$python" "$work/root/usr/bin/python3.11" "\$@"
END
chmod +x "$python"

cd "$work/run"
unset PYTHONPATH PYTHONDONTWRITEBYTECODE
"$python" -m redraft version
if [ "$#" -eq 0 ]; then
    # The logs and the data directory in tests/compatibility were written on x86-64.
    set -- -n "${WORKERS:-$(nproc)}" -m 'not slow' tests/accel tests/storage/engine/test_native_*.py \
        tests/storage/engine/test_record_heads.py tests/storage/engine/test_cached_disk_engine.py tests/storage/engine/test_preload.py \
        tests/storage/stores/test_store_threads.py tests/storage/wal/test_write_ahead_log.py tests/compatibility/test_data_directories.py \
        tests/compatibility/test_entries.py::test_log_of_the_release_has_the_same_results
fi
CC=aarch64-linux-gnu-gcc "$python" -m pytest "$@"
