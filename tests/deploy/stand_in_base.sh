#!/bin/sh
# Gives buildah a stand-in for the official Python image, for machines that reach no image registry.
# It is a minimal Debian of the same release, with Debian's Python.  Like the original, it has pip and Python's
# headers, but no compiler, no C headers and no byte code.  It trusts the same certificates as this machine.
# It needs root, buildah and mmdebstrap.
# Usage: tests/deploy/stand_in_base.sh python:VERSION-slim-RELEASE
# shellcheck disable=SC2016 # mmdebstrap gives each hook the new root as $1.
set -eu

name=${1:?name the base image of the Dockerfile}
tag=${name#python:}
export PYTHON="python${tag%%-*}"
work=$(mktemp -d)
trap 'rm -rf --one-file-system "$work"' EXIT

TMPDIR=$work unshare --mount mmdebstrap --variant=apt --include="$PYTHON-venv,python3-pip,python-is-python3" \
    --aptopt='Acquire::Retries "3"' --aptopt='Acquire::Languages "none"' --dpkgopt=force-unsafe-io \
    --dpkgopt='path-exclude=/usr/share/doc/*' --dpkgopt='path-exclude=/usr/share/locale/*' \
    --customize-hook='chroot "$1" sh -ec "cd /tmp; apt-get download lib$PYTHON-dev"' \
    --customize-hook='dpkg-deb --fsys-tarfile "$1"/tmp/*.deb | tar -x -C "$1" ./usr/include' \
    --customize-hook='find "$1/usr" -name "*.pyc" -delete' \
    --customize-hook='cp /etc/ssl/certs/ca-certificates.crt "$1/etc/ssl/certs"' \
    "${tag##*-}" "$work/root.tar" >"$work/log" 2>&1 || { cat "$work/log"; exit 1; }

cat >"$work/Dockerfile" <<'END'
FROM scratch
ADD root.tar /
ENV PATH=/usr/local/bin:/usr/local/sbin:/usr/sbin:/usr/bin:/sbin:/bin LANG=C.UTF-8
END
buildah build --quiet --isolation chroot --format docker --tag "$name" "$work" >/dev/null
