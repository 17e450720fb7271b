#!/bin/sh
# Fuzzes the engine in C against its Python twin, under the address sanitizer, in a copy of the tree.  It needs clang
# and `pip install atheris`.  An input that fails is left in the current directory.
# Usage: tests/fuzz.sh [libFuzzer's arguments, such as -max_total_time=600, or the absolute path of an input]
set -eu

python=${PYTHON:-python}
here=$(pwd)
copy=$(mktemp -d)
trap 'rm -rf "$copy"' EXIT

cd "$(dirname "$0")/.."
cp -R native redraft tests setup.py pyproject.toml README.md LICENSE "$copy"
cd "$copy"
find . -name '*.so' -delete
CC=${CC:-clang} REDRAFT_CFLAGS="-UNDEBUG -g -O1 -fsanitize=address,fuzzer-no-link" "$python" -W ignore setup.py -q build_ext --inplace

runtime=$("$python" -c 'import atheris; print(atheris.path())')/asan_with_fuzzer.so
PYTHONMALLOC=malloc ASAN_OPTIONS=detect_leaks=0:malloc_context_size=0 LD_PRELOAD=$runtime \
    "$python" -m tests.storage.engine.fuzz -artifact_prefix="$here/" -len_control=0 -detect_leaks=0 "$@"
