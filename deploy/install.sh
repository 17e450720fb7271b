#!/bin/sh
# Installs this checkout in a virtual environment, with the versions of its dependencies that deploy/lock/ lists.
# It creates the environment, or updates one that exists.
# Usage: [PYTHON=python3] deploy/install.sh DIRECTORY
set -eu

root=$(cd "$(dirname "$0")/.." && pwd)
environment=${1:?name a directory, such as /opt/redraft}

pip_install() { "$environment/bin/python" -m pip install --quiet --only-binary :all: "$@"; }

[ -x "$environment/bin/pip" ] || "${PYTHON:-python3}" -m venv "$environment"
pip_install --require-hashes --requirement "$root/deploy/lock/build.txt"
# On an unsupported Python, this step says so.  The next one would only report a package that it can't find.
pip_install --no-index --no-build-isolation --no-deps --dry-run "$root"
pip_install --require-hashes --requirement "$root/deploy/lock/run.txt"
pip_install --no-index --no-build-isolation "$root"
"$environment/bin/redraft" version
