"""Places for the blob of a state."""

import os
from contextlib import suppress
from typing import Protocol

from ._agent import Error

MAX_BLOB = 64 << 10


class Store(Protocol):
    """Keeps the one blob of a state, in a place that need not be trusted."""

    def load(self) -> bytes:
        """Returns the blob, or b"" if there is none yet."""

    def replace(self, old: bytes, new: bytes, /) -> bool:
        """Stores new durably if the blob is still old, and reports whether it did. If old is empty, it inserts the first blob."""


class File:
    """A Store in a file, whose folder must exist. Processes in Python, Node and Go can share it. They lock a second file, PATH.lock."""

    def __init__(self, path: str | os.PathLike[str]) -> None:
        self.path = os.fspath(path)

    def load(self) -> bytes:
        try:
            with open(self.path, "rb") as file:
                return file.read(MAX_BLOB + 1)  # the agent refuses a longer one
        except FileNotFoundError:
            return b""
        except OSError as cause:
            raise Error("store", f"cannot read {self.path}: {cause}") from cause

    def replace(self, old: bytes, new: bytes, /) -> bool:
        path = os.path.realpath(self.path)  # replace the target of a symbolic link, and not the link
        try:
            import fcntl  # Windows lacks it

            with open(os.open(path + ".lock", os.O_RDWR | os.O_CREAT, 0o600), "rb") as lock:
                fcntl.flock(lock, fcntl.LOCK_EX)
                try:
                    if File(path).load() != old:
                        return False
                    write_durably(path, new)
                    return True
                finally:
                    fcntl.flock(lock, fcntl.LOCK_UN)  # closing is not enough if another thread has forked meanwhile
        except (OSError, ImportError) as cause:
            raise Error("store", f"cannot lock and replace {path}: {cause}") from cause


def write_durably(path: str, blob: bytes) -> None:
    draft = path + ".tmp"
    with suppress(FileNotFoundError):
        os.unlink(draft)
    with open(os.open(draft, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
        file.write(blob)
        file.flush()
        os.fsync(file.fileno())
    os.replace(draft, path)
    folder = os.open(os.path.dirname(path), os.O_RDONLY)
    try:
        os.fsync(folder)
    finally:
        os.close(folder)
