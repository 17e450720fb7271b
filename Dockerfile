# redraft in a container: `docker build -t redraft .`  docs/operating/containers.md says how to run it.

FROM python:3.11-slim-bookworm AS build
RUN apt-get update \
    && apt-get install -y --no-install-recommends gcc libc6-dev libffi-dev \
    && rm -rf /var/lib/apt/lists/*
WORKDIR /src
# Every Python package comes from the lock files, which deploy/lock/refresh.sh writes.
COPY deploy/lock lock
ENV PIP_NO_CACHE_DIR=1 \
    PIP_ONLY_BINARY=:all:
# The environment gets no pip of its own, and loses what a node never loads: zstandard's backend for PyPy,
# other versions of Lua than 5.1, and the tests of libraries.  The other files stay as they were published,
# because a tool such as `strip` can corrupt a library that was patched to fit into a wheel.
RUN python -m venv --without-pip /opt/build /opt/redraft \
    && python -m pip --python /opt/build/bin/python install --no-compile --require-hashes -r lock/build.txt \
    && python -m pip --python /opt/redraft/bin/python install --no-compile --require-hashes -r lock/run.txt \
    && cd /opt/redraft/lib/python3.11/site-packages \
    && rm -rf zstandard/_cffi.*.so lupa/lua5[2-9].*.so lupa/luajit*.so greenlet/tests trio/_tests trio/_core/_tests
COPY pyproject.toml setup.py README.md LICENSE ./
COPY native native
COPY redraft redraft
# -g0 leaves out debugging symbols.  With --no-index, a dependency that the lock lacks fails the build.
RUN CPPFLAGS=-g0 python -m pip --python /opt/build/bin/python wheel --no-index --no-deps --no-build-isolation . \
    && python -m pip --python /opt/redraft/bin/python install --no-compile --no-index redraft-*.whl

FROM python:3.11-slim-bookworm
# Group 0 may write to /data, as OpenShift and `docker run --user` give it to any user.
RUN groupadd --gid 10001 redraft \
    && useradd --uid 10001 --gid 10001 --no-create-home --no-log-init --shell /usr/sbin/nologin redraft \
    && install -d -o 10001 -g 0 -m 0770 /data
COPY --from=build /opt/redraft /opt/redraft
ENV PATH=/opt/redraft/bin:$PATH \
    PYTHONUNBUFFERED=1 \
    REDRAFT_CONTAINER=yes \
    REDRAFT_DIR=/data
# The base image has no byte code, and a node can't write any.  Importing every module of redraft compiles
# what it uses, also of the standard library, and shows that nothing it needs was removed above.
RUN python -c "import importlib, pkgutil, redraft, lupa.lua51, obstore.store, Stemmer, encodings.idna; \
[importlib.import_module(each.name) for each in pkgutil.walk_packages(redraft.__path__, 'redraft.') \
if not each.name.startswith(('redraft.__main__', 'redraft.testing'))]" \
    && redraft version
WORKDIR /data
USER 10001:10001
VOLUME /data
# clients, cluster clients (leaders, followers), nodes
EXPOSE 6379 7379 8379 16379
STOPSIGNAL SIGTERM
# The local user needs no quorum to log in, whichever user the variables name.  Its file is elsewhere after --dir.
HEALTHCHECK --interval=30s --timeout=5s --start-period=30s \
    CMD redraft ping $(test -e "$REDRAFT_DIR/password" && echo --node-dir "$REDRAFT_DIR")
ENTRYPOINT ["redraft"]
CMD ["server"]
