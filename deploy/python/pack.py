"""Writes the interpreter's tar archive to standard output. The archive is reproducible: it depends only on the input files.

Usage: pack.py WORK PYTHON.WASM LIB LICENSE

WORK is the tree in which CPython was built, LIB is the folder with the package claviger, and LICENSE is that package's licence.
"""

import importlib.util
import io
import json
import marshal
import runpy
import subprocess
import sys
import tarfile
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import quote

# The parts of the standard library that are omitted, because they need a screen, processes or an installation.
LEFT_OUT = {"_pyrepl", "curses", "ensurepip", "idlelib", "pydoc_data", "site-packages", "test", "tkinter", "turtle.py", "turtledemo", "venv"}
NEEDED_BY_PYDOC = {"_pyrepl/__init__.py", "_pyrepl/pager.py"}

# The variables of sysconfig that are kept, by name and by prefix. Many others describe the build machine.
KEPT_VARIABLES = {"ABIFLAGS", "EXT_SUFFIX", "LDVERSION", "MACHDEP", "MULTIARCH", "OPT", "PLATLIBDIR", "SOABI", "TZPATH", "VERSION", "exec_prefix", "prefix"}
KEPT_PREFIXES = ("HAVE_", "Py_", "SIZEOF_", "WITH_")

# For each library inside CPython, a file that begins with its licence. A library that is missing here fails the build.
BUNDLED_LICENCES = {
    "hacl-star": "Modules/_hacl/Hacl_Hash_SHA2.c",
    "libb2": "Modules/_blake2/impl/blake2.h",
    "macholib": "Lib/ctypes/macholib/README.ctypes",
    "mpdecimal": "Modules/_decimal/libmpdec/mpdecimal.h",
}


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


def debian_component(name: str, version: str, origin: str) -> tuple[str, ...]:
    """Returns a row of licenses/components. The origin is "package" for a source package, or "binary"."""
    source = f"https://snapshot.debian.org/{origin}/{name}/" + (f"{quote(version)}/" if origin == "package" else "")
    return name, version, f"pkg:deb/debian/{name}@{quote(version)}?distro=debian-13", source


def foreign_code(work: Path) -> Iterator[tuple[tuple[str, ...], bytes]]:
    """Yields a row and the licence for each file that the build has downloaded, and for each library inside CPython."""
    python = work / "python3.13"
    python_licence = (python / "Doc/license.rst").read_bytes()
    for path in sorted(work.glob("downloads/*.debian.tar.xz")):
        name = path.name.split("_")[0]
        debian = work / name / "debian"
        version = (debian / "changelog").read_bytes().split()[1].strip(b"()").decode()  # the file's name lacks the epoch
        licence = python_licence if name == python.name else (debian / "copyright").read_bytes()
        yield debian_component(name, version, "package"), licence
    for path in sorted(work.glob("downloads/*.deb")):
        fields = subprocess.check_output(["dpkg-deb", "--show", path], text=True)
        name, version = fields.split()
        yield debian_component(name, version, "binary"), (work / "sysroot/usr/share/doc" / name / "copyright").read_bytes()

    for package in json.loads((python / "Misc/sbom.spdx.json").read_bytes())["packages"]:
        name = package["name"]
        if not (work / name).exists():  # otherwise Debian's package has replaced CPython's copy
            row = name, package["versionInfo"], package["externalRefs"][0]["referenceLocator"], package["downloadLocation"]
            yield row, (python / BUNDLED_LICENCES[name]).read_bytes().partition(b"*/")[0]


def licence_files(work: Path, own_licence: Path) -> Iterator[tuple[str, bytes]]:
    """Yields the folder licenses, in the format that deploy/inventory reads."""
    yield "licenses/claviger", own_licence.read_bytes()
    rows = ""
    for row, licence in foreign_code(work):
        rows += " ".join(row) + "\n"
        yield "licenses/" + row[0], licence
    yield "licenses/components", rows.encode()


def archive_files(work: Path, wasm: Path, lib: Path, own_licence: Path) -> Iterator[tuple[str, bytes]]:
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

    yield from licence_files(work, own_licence)


with tarfile.open(fileobj=sys.stdout.buffer, mode="w|", format=tarfile.USTAR_FORMAT) as archive:
    for name, data in archive_files(*map(Path, sys.argv[1:])):
        entry = tarfile.TarInfo(name)
        entry.size = len(data)
        archive.addfile(entry, io.BytesIO(data))
