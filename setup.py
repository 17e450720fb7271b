"""Builds the C extensions on install; everything else stands in pyproject.toml.

The files in `native/` work on plain buffers, and are one cffi module (`native/build.py`).  Each folder
`native/NAME/` is a module `redraft.accel._NAME` on CPython's limited API, as it takes and makes many Python
objects in one call.
"""

import os
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from setuptools import Extension, setup
from setuptools.command.build_ext import build_ext

SHARED_SOURCES = {
    "bloom": ["engine/bytes.c"],
    "engine": ["glob.c", "hyperloglog.c"],
    "frontend": ["glob.c", "scan.c"],
    "loading": ["engine/bytes.c", "lzf.c"],
    "lua": ["engine/bytes.c"],
    "usage": ["engine/bytes.c"],
    "words": ["engine/bytes.c"],
}
"""The files that each module needs from outside its folder.  Extension modules can't link to each other."""


class BuildBesideTheSource(build_ext):
    """Leaves the built extension in the source tree too, because tests run from a checkout import that."""

    def build_extensions(self) -> None:
        """Compile the files of each extension on all cores."""
        compile_files = self.compiler.compile
        with ThreadPoolExecutor(os.cpu_count()) as pool:

            def compile_each(sources: list[str], **options: object) -> list[str]:
                return list(pool.map(lambda source: compile_files([source], **options)[0], sources))

            self.compiler.compile = compile_each
            super().build_extensions()

    def run(self) -> None:
        """Build, then copy next to the Python files."""
        super().run()
        if not self.inplace:
            self.copy_extensions_to_source()


def extension(folder: Path) -> Extension:
    """Describe the module that is built from a folder."""
    flags = ["-O2", "-std=c11", "-Wall", "-Wextra", "-fvisibility=hidden", "-include", "native/python/abi3.h"]
    flags += ["-fsigned-char", "-ffp-contract=off"]  # With these, arm64 computes what x86-64 does.
    flags += ["-DNDEBUG"]  # This follows CFLAGS, so only REDRAFT_CFLAGS can turn assertions on.
    shared = [folder.parent / name for name in SHARED_SOURCES.get(folder.name, ())]
    return Extension(
        f"redraft.accel._{folder.name}",
        sources=sorted(map(str, [*folder.glob("*.c"), *shared])),
        depends=sorted(map(str, folder.parent.rglob("*.[ch]"))),
        define_macros=[("Py_LIMITED_API", "0x030B0000"), ("PY_SSIZE_T_CLEAN", None)],
        py_limited_api=True,
        extra_compile_args=flags + os.environ.get("REDRAFT_CFLAGS", "").split(),
        extra_link_args=os.environ.get("REDRAFT_LDFLAGS", "").split(),
    )


setup(
    ext_modules=[extension(path.parent) for path in sorted(Path("native").glob("*/module.c"))],
    cffi_modules=["native/build.py:ffibuilder"],
    cmdclass={"build_ext": BuildBesideTheSource},
    options={"bdist_wheel": {"py_limited_api": "cp311"}},  # the extension is abi3: one wheel for all versions
)
