#!/bin/sh
# Builds manylinux wheels for Python 3.11 and newer, and has auditwheel check and tag them (docs/start/install.md).
# Usage: [PYTHON=python3] [DIST=dist] deploy/wheels.sh [x86_64] [aarch64]
# The default is this machine's architecture.  Another one needs Debian's cross compiler and mmdebstrap.
set -eu

root=$(cd "$(dirname "$0")/.." && pwd)
dist=${DIST:-$root/dist}
[ "$#" -gt 0 ] || set -- "$(uname -m)"

fail() {
    echo "$0: $1" >&2
    exit 2
}

debian_name() {
    case $1 in
        x86_64) echo amd64 ;;
        aarch64) echo arm64 ;;
        *) fail "the architecture must be x86_64 or aarch64, not '$1'" ;;
    esac
}

# Fetches Python's headers for another architecture, and points setuptools at them and at the cross compiler.
cross_compile_for() {
    mmdebstrap --quiet --variant=extract --architectures="$(debian_name "$1")" --include=libpython3.11-dev bookworm - \
        | tar -x -C "$work/$1" ./usr/include
    export CC="$1-linux-gnu-gcc" _PYTHON_HOST_PLATFORM="linux-$1"
    export CFLAGS="-DNDEBUG -g -fwrapv -fstack-protector-strong" # These replace the flags of this machine's Python.
    export CPPFLAGS="-I$work/$1/usr/include/python3.11 -idirafter $work/$1/usr/include"
}

build() (
    mkdir "$work/$1"
    for name in native redraft setup.py pyproject.toml README.md LICENSE; do cp -R "$root/$name" "$work/$1"; done
    find "$work/$1" -name '*.so' -delete
    [ "$1" = "$(uname -m)" ] || cross_compile_for "$1"
    # auditwheel needs every module to name the C library.  Python's own flags would add paths of this machine.
    export LDSHARED="${CC:-gcc} -shared -Wl,--no-as-needed,-z,relro"
    pip wheel --quiet --no-deps --no-build-isolation --wheel-dir "$work/$1" "$work/$1"
)

for architecture; do
    debian_name "$architecture" >/dev/null
    [ "$architecture" != "$(uname -m)" ] || continue
    for program in "$architecture-linux-gnu-gcc" mmdebstrap; do
        command -v "$program" >/dev/null || fail "a wheel for $architecture needs $program on the PATH"
    done
done

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
"${PYTHON:-python3}" -m venv "$work/tools"
PATH=$work/tools/bin:$PATH
pip install --quiet --no-compile 'setuptools>=77' 'cffi>=1.16' 'auditwheel>=6.8' patchelf
for architecture; do
    build "$architecture"
    auditwheel repair --wheel-dir "$dist" "$work/$architecture"/redraft-*.whl
done
