#!/bin/sh
# Locks the Python packages to the newest versions that pyproject.toml allows.  It needs uv.
# run.txt lists what a node needs, and build.txt what compiles redraft.  The image and deploy/install.sh use both.
# Usage: deploy/lock/refresh.sh
set -eu

cd "$(dirname "$0")/../.."
python=$(sed -n 's/^FROM python:\([0-9.]*\)-.* AS build$/\1/p' Dockerfile)
platform=manylinux_2_36 # This is the glibc of the base image.
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

uv_pip() { uv pip "$@" --quiet --no-config --only-binary :all: --python-version "$python"; }

lock() {
    uv_pip compile "$@" --python-platform "x86_64-$platform" --generate-hashes --no-annotate \
        --custom-compile-command deploy/lock/refresh.sh
}

python3 -c 'import sys, tomllib; print(*tomllib.load(sys.stdin.buffer)["build-system"]["requires"], sep="\n")' \
    <pyproject.toml >"$work/build.in"
lock pyproject.toml >"$work/run.txt"
lock "$work/build.in" --constraint "$work/run.txt" >"$work/build.txt"

# The files are replaced only if they install on both architectures.
for architecture in x86_64 aarch64; do
    for name in run build; do
        uv_pip install --python-platform "$architecture-$platform" --target "$work/$name-$architecture" \
            --require-hashes --requirement "$work/$name.txt"
    done
done
cp "$work/run.txt" "$work/build.txt" deploy/lock
