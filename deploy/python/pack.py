"""Writes the interpreter's tar archive to standard output. The archive is reproducible: it depends only on the input files.

Usage: pack.py WORK PYTHON.WASM LIB

WORK is the tree in which CPython was built, and LIB is the folder with the package claviger.
"""

import importlib.util
import io
import marshal
import runpy
import sys
import tarfile
from collections.abc import Iterator
from pathlib import Path

# The parts of the standard library that are omitted, because they need a screen, processes or an installation.
LEFT_OUT = {"_pyrepl", "curses", "ensurepip", "idlelib", "pydoc_data", "site-packages", "test", "tkinter", "turtle.py", "turtledemo", "venv"}
NEEDED_BY_PYDOC = {"_pyrepl/__init__.py", "_pyrepl/pager.py"}

# The variables of sysconfig that are kept, by name and by prefix. Many others describe the build machine.
KEPT_VARIABLES = {"ABIFLAGS", "EXT_SUFFIX", "LDVERSION", "MACHDEP", "MULTIARCH", "OPT", "PLATLIBDIR", "SOABI", "TZPATH", "VERSION", "exec_prefix", "prefix"}
KEPT_PREFIXES = ("HAVE_", "Py_", "SIZEOF_", "WITH_")


def compile_module(name: str, source: bytes) -> tuple[str, bytes]:
    """Returns the path and the content of a module's .pyc file."""
    code = compile(source, "/lib/python3.13/" + name, "exec", dont_inherit=True)
    header = importlib.util.MAGIC_NUMBER + bytes(12)  # zeros for the flags, and for the time and size of the source
    return f"lib/python3.13/{name}c", header + marshal.dumps(code)


def compile_sysconfig_data(work: Path) -> tuple[str, bytes]:
    (path,) = work.glob("objects/build/*/_sysconfigdata_*.py")
    variables = runpy.run_path(str(path))["build_time_vars"]
    kept = {name: value for name, value in variables.items() if name in KEPT_VARIABLES or name.startswith(KEPT_PREFIXES)}
    return compile_module(path.name, f"build_time_vars = {kept!r}".encode())


def archive_files(work: Path, wasm: Path, lib: Path) -> Iterator[tuple[str, bytes]]:
    """Yields the path and the content of each file in the archive."""
    yield "python.wasm", wasm.read_bytes()

    for folder in (work / "python3.13/Lib", lib):
        for path in sorted(folder.rglob("*.py")):
            name = path.relative_to(folder).as_posix()
            if name.split("/")[0] not in LEFT_OUT or name in NEEDED_BY_PYDOC:
                yield compile_module(name, path.read_bytes())
    yield compile_sysconfig_data(work)

    # New projects get a copy of these sources, for editors and type checkers.
    for path in sorted([*lib.rglob("*.py"), *lib.glob("*.pyi")]):
        yield "typings/" + path.relative_to(lib).as_posix(), path.read_bytes()

    yield "licenses/python", (work / "python3.13/Doc/license.rst").read_bytes()
    yield "licenses/wasi-libc", (work / "sysroot/usr/share/doc/wasi-libc/copyright").read_bytes()


with tarfile.open(fileobj=sys.stdout.buffer, mode="w|", format=tarfile.USTAR_FORMAT) as archive:
    for name, data in archive_files(*map(Path, sys.argv[1:])):
        entry = tarfile.TarInfo(name)
        entry.size = len(data)
        archive.addfile(entry, io.BytesIO(data))
