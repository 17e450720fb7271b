#!/bin/sh
# Builds native/ with its assertions and the address and undefined-behaviour sanitizers, in a copy of the tree,
# and runs the tests that hold the C code against its Python twins.
# Usage: [WORKERS=N] tests/sanitize.sh [pytest arguments]
set -eu

python=${PYTHON:-python}
root=$(cd "$(dirname "$0")/.." && pwd)
copy=$(mktemp -d)
trap 'rm -rf "$copy"' EXIT

cd "$root"
cp -R native redraft tests setup.py pyproject.toml "$copy"
for file in README.md LICENSE; do if [ -e "$file" ]; then cp "$file" "$copy"; fi; done
cd "$copy"
find . -name '*.so' -delete
# -g1 gives reports their line numbers, and compiles faster than -g.
export REDRAFT_CFLAGS="-UNDEBUG -g1 -O1 -fno-omit-frame-pointer -fsanitize=address,undefined -fno-sanitize-recover=undefined"
export REDRAFT_LDFLAGS="-fsanitize=address,undefined"
"$python" -W ignore setup.py -q build_ext --inplace
# native/build.py sets the flags of _native, and setup.py those of _engine and all other modules.
for module in _native _engine; do
    if ! grep -q __assert_fail redraft/accel/"$module".*so; then
        echo "$module was built without assertions." >&2
        exit 1
    fi
done

# Plain malloc, so that an overrun of a bytes object is seen; the interpreter's own leaks are not ours.
export PYTHONMALLOC=malloc
# Recording a stack for each allocation would take most of the time.
export ASAN_OPTIONS=detect_leaks=0:abort_on_error=1:malloc_context_size=0 UBSAN_OPTIONS=print_stacktrace=1:halt_on_error=1
if [ "$#" -eq 0 ]; then
    set -- -n "${WORKERS:-$(nproc)}" tests/accel tests/storage/engine/test_native_*.py tests/storage/engine/test_cached_disk_engine.py \
        tests/storage/engine/test_partly_cached.py tests/storage/engine/test_disk_expiry_queue.py \
        tests/storage/engine/test_record_heads.py tests/storage/engine/test_preload.py tests/storage/stores/test_store_threads.py \
        tests/storage/wal/test_wal_recovery.py tests/storage/wal/test_write_ahead_log.py
fi
# pytest's default capture would lose the message that C prints before it aborts.
LD_PRELOAD="$(gcc -print-file-name=libasan.so) $(gcc -print-file-name=libubsan.so)" \
    "$python" -m pytest -p no:cacheprovider --capture=sys "$@"
