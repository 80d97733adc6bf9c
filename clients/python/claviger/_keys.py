"""The calls of the Go package claviger. Those for states follow internal/sealing/store.go."""

import base64
import json
import os
import re
import threading
from collections.abc import Callable, Iterator
from contextlib import suppress
from hashlib import sha256
from typing import Any, Protocol
from urllib.parse import quote

from ._agent import Error, post
from ._store import Store

Data = bytes | bytearray | memoryview | str  # text stands for its UTF-8

FIRST_PIECE = 64 << 10
PIECE = 1 << 20
PREDECESSOR = slice(16, 48)  # where a state's blob has the SHA-256 of the one before it

# The threads of a process update a state in turn. The key has the process id, because a fork copies a lock without its holder.
update_locks: dict[tuple[int, str, str], threading.Lock] = {}


class Readable(Protocol):
    def read(self, size: int, /) -> bytes: ...


class Keys:
    """The keys of one program. It may be shared by threads and forked workers, and needs no closing.

    All keys are derived from the name, so it must not change while there is data, and must not come from the host. The first call
    connects to the agent, by default that of $CLAVIGER_AGENT and $CLAVIGER_AGENT_TOKEN. The timeout is in seconds.
    """

    def __init__(self, name: str, *, address: str = "", token: str = "", timeout: float = 90) -> None:
        if not re.fullmatch(r"[a-z0-9_-]{1,64}", name):
            raise Error("bad_request", f"the name {name!r}: use 1 to 64 characters from a-z, 0-9, - and _")
        self.name = name
        self._address = address or os.environ.get("CLAVIGER_AGENT", "")
        self._token = (token or os.environ.get("CLAVIGER_AGENT_TOKEN", "")).strip()
        self._timeout = timeout

    def seal(self, plaintext: Data, additional_data: Data) -> bytes:
        """Encrypts up to 16 MiB. Pass what the blob is for, such as a row's id, so that the host cannot swap two blobs."""
        return self._post(f"seal/{self.name}", plaintext, bound_to(additional_data))

    def unseal(self, blob: bytes, additional_data: Data) -> bytes:
        """Opens a blob that was sealed under the same policy and name, and with the same additional data."""
        return self._post(f"unseal/{self.name}", blob, bound_to(additional_data))

    def seal_stream(self, source: Readable, additional_data: Data) -> Iterator[bytes]:
        """Seals a binary file of any size, and yields the blob in pieces. After an error, discard them."""
        return self._stream("seal-stream", source, additional_data)

    def unseal_stream(self, source: Readable, additional_data: Data) -> Iterator[bytes]:
        """Yields the plaintext of a blob in pieces. Each is authentic, but only the end of the iteration proves that none is missing."""
        return self._stream("unseal-stream", source, additional_data)

    def outdated(self, blob: bytes) -> bool:
        """Reports whether seal would now use a newer key version. The first 8 KiB of the blob are enough."""
        return self._post(f"outdated/{self.name}", blob[:FIRST_PIECE]) == b"true"

    def ready(self) -> None:
        """Raises an Error that says why the program cannot seal, if it cannot."""
        self._post(f"ready/{self.name}")

    def key(self, name: str, version: int) -> bytes:
        """Returns a key of 32 bytes for another library. Write the version, which begins at 1, into the source code."""
        return self._post(f"{self._path('key', name)}?version={version:d}")

    def token(self, audience: str, challenge: str, data: Data = b"") -> str:
        """Returns a JWT in which the cluster confirms to a relying party that this program satisfies its policy."""
        if not re.fullmatch(r"[!-~]{1,255}", audience) or not re.fullmatch(r"[!-~]{16,64}", challenge):
            raise Error("bad_request", "the audience needs 1 to 255 visible ASCII characters, and the challenge 16 to 64")
        return self._post("token", data, {"Token-Audience": audience, "Token-Challenge": challenge}).decode()

    def sign(self, key: str, payload: Data) -> str:
        """Returns a compact JWS with alg EdDSA, which is a JWT if the payload is a JSON object."""
        return self._post(self._path("sign", key), payload).decode()

    def decrypt(self, key: str, file: bytes) -> bytes:
        """Opens a binary age file. Anybody can have written it."""
        return self._post(self._path("decrypt", key), file)

    def identity(self, key: str, version: int) -> str:
        """Returns one version of the private key of decrypt, as AGE-SECRET-KEY-1…, with which an age library opens files of any size."""
        return self._post(f"{self._path('identity', key)}?version={version:d}").decode()

    def encrypt(self, address: str, plaintext: Data) -> bytes:
        """Returns an age file for a key pair. The address is this program's KEY, or POLICY:<id>/NAME/KEY."""
        return self._post(self._path("encrypt", address), plaintext)

    def recipient(self, address: str) -> str:
        """Returns the age recipient to which senders encrypt."""
        return self._post(self._path("recipient", address)).decode()

    def jwks(self, address: str) -> dict[str, Any]:
        """Returns the JWK Set that verifies the results of sign."""
        return dict(json.loads(self._post(self._path("jwks", address))))

    def read_state(self, name: str, store: Store) -> bytes:
        """Returns up to 60 KiB that the host cannot roll back, or b"" before the first update."""
        return self._load_state(name, store)[1]

    def update_state(self, name: str, store: Store, change: Callable[[bytes], Data]) -> bytes:
        """Passes a state's data to change, and returns the result once the cluster has committed it. Act on it only then.

        change must have no other effects, because it runs again if another process was faster. Its exceptions leave the state alone.
        After any other error, the update may still take effect, so read the state before you repeat it.
        """
        with update_locks.setdefault((os.getpid(), self.name, name), threading.Lock()):
            tried, conflict = b"", None
            while True:
                old, data = self._load_state(name, store)
                if conflict and old == tried:  # only another writer's blob explains a conflict
                    raise conflict
                tried = old
                data = to_bytes(change(data))
                try:
                    new = self._post(f"{self._path('prepare-state', name)}?after={sha256(old).hexdigest()}", data)
                except Error as error:
                    if error.code != "stale":
                        raise
                    conflict = error
                    continue
                replaced = store.replace(old, new)
                if replaced not in (True, False):  # None would repeat a stored update, and a cursor would commit a blob that is not stored
                    raise TypeError(f"the Store's replace must return True or False, and has returned {type(replaced).__name__}")
                if replaced:
                    self._commit_state(name, store, new)
                    return data
                conflict = Error("bad_request", f"the Store of {name} has not replaced its blob, although that is unchanged; it must insert the first one")

    def _load_state(self, name: str, store: Store) -> tuple[bytes, bytes]:
        """Returns the newest blob and its data. A stale blob is a rollback only if no writer has replaced it meanwhile."""
        blob = to_bytes(store.load())
        while True:
            try:
                return blob, self._post(self._path("read-state", name), blob)
            except Error as error:
                if error.code != "stale":
                    raise
                tried, blob = blob, to_bytes(store.load())
                if blob == tried:
                    raise

    def _commit_state(self, name: str, store: Store, blob: bytes) -> None:
        try:
            self._post(self._path("commit-state", name), blob)
        except Error as error:
            if error.code == "overtaken":  # another process may have committed the blob, and then its own
                with suppress(Exception):
                    if self._load_state(name, store)[0][PREDECESSOR] == sha256(blob).digest():
                        return
            raise

    def _stream(self, verb: str, source: Readable, additional_data: Data) -> Iterator[bytes]:
        piece = read_piece(source, FIRST_PIECE)
        stream = self._post(f"{verb}/{self.name}", piece, bound_to(additional_data)).decode()
        offset = len(piece)
        try:
            while piece := read_piece(source, PIECE):
                output = self._post(f"stream/{self.name}/{stream}?offset={offset}", piece)
                offset += len(piece)
                if output:
                    yield output
        except BaseException as error:
            if not isinstance(error, Error):  # free the stream's place, because the agent has only 64
                with suppress(Error):
                    self._post(f"stream-end/{self.name}/{stream}?offset={offset}")
            raise
        yield self._post(f"stream-end/{self.name}/{stream}?offset={offset}")

    def _path(self, verb: str, item: str) -> str:
        return f"{verb}/{self.name}/{quote(item, safe='')}"

    def _post(self, path: str, body: Data = b"", headers: dict[str, str] | None = None) -> bytes:
        if not self._address:
            raise Error("unavailable", "$CLAVIGER_AGENT is not set: start the program with 'claviger agent -- PROGRAM' or "
                        "'claviger dev -- PROGRAM'. In a test, use claviger.testing.keys()")
        return post(self._address, self._timeout, path, to_bytes(body), {"Authorization": "Bearer " + self._token, **(headers or {})})


def to_bytes(data: Data) -> bytes:
    if isinstance(data, bytes):
        return data
    return data.encode() if isinstance(data, str) else memoryview(data).tobytes()  # bytes(7) would be seven zeros


def bound_to(additional_data: Data) -> dict[str, str]:
    return {"Additional-Data": base64.b64encode(to_bytes(additional_data)).decode()}


def read_piece(source: Readable, size: int) -> bytes:
    """Returns less than size only at the end of the source. A single read of a pipe may return a part of a blob's header."""
    piece = bytearray()
    while len(piece) < size and (part := source.read(size - len(piece))) != b"":
        piece += part
    return bytes(piece)
