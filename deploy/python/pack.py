"""Writes the interpreter's archive to standard output: pack.py WORK PYTHON.WASM LIB. Its bytes depend on nothing else."""

import importlib.util
import io
import marshal
import runpy
import sys
import tarfile
from collections.abc import Iterator
from pathlib import Path

# These need a screen, processes or an installation.
LEFT_OUT = {"_pyrepl", "curses", "ensurepip", "idlelib", "pydoc_data", "site-packages", "test", "tkinter", "turtle.py", "turtledemo", "venv"}
NEEDED = {"_pyrepl/__init__.py", "_pyrepl/pager.py"}  # by pydoc
# The other texts among sysconfig's variables describe the build machine.
VARIABLES = {"ABIFLAGS", "EXT_SUFFIX", "LDVERSION", "MACHDEP", "MULTIARCH", "OPT", "PLATLIBDIR", "SOABI", "TZPATH", "VERSION", "exec_prefix", "prefix"}


def compiled(name: str, source: bytes) -> tuple[str, bytes]:
    code = compile(source, "/lib/python3.13/" + name, "exec", dont_inherit=True)
    return f"lib/python3.13/{name}c", importlib.util.MAGIC_NUMBER + bytes(12) + marshal.dumps(code)


def files(work: Path, module: Path, lib: Path) -> Iterator[tuple[str, bytes]]:
    yield "python.wasm", module.read_bytes()
    for folder in work / "python3.13/Lib", lib:
        for path in sorted(folder.rglob("*.py")):
            name = path.relative_to(folder).as_posix()
            if name.split("/")[0] not in LEFT_OUT or name in NEEDED:
                yield compiled(name, path.read_bytes())
    (config,) = work.glob("objects/build/*/_sysconfigdata_*.py")
    found = runpy.run_path(str(config))["build_time_vars"]
    variables = {k: v for k, v in found.items() if k in VARIABLES or k.startswith(("HAVE_", "Py_", "SIZEOF_", "WITH_"))}
    yield compiled(config.name, f"build_time_vars = {variables!r}".encode())
    for path in sorted([*lib.rglob("*.py"), *lib.glob("*.pyi")]):
        yield "typings/" + path.relative_to(lib).as_posix(), path.read_bytes()
    yield "licenses/python", (work / "python3.13/Doc/license.rst").read_bytes()
    yield "licenses/wasi-libc", (work / "sysroot/usr/share/doc/wasi-libc/copyright").read_bytes()


with tarfile.open(fileobj=sys.stdout.buffer, mode="w|", format=tarfile.USTAR_FORMAT) as archive:
    for name, data in files(*map(Path, sys.argv[1:])):
        entry = tarfile.TarInfo(name)
        entry.size = len(data)
        archive.addfile(entry, io.BytesIO(data))
