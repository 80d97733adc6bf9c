"""Makes the calls that integration/packages sends as lines of JSON. Its driver_test.go describes them."""

import base64
import http.client
import io
import json
import os
import statistics
import sys
import time
import traceback
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import claviger

keys = claviger.Keys("test", timeout=float(os.environ.get("DRIVER_TIMEOUT_MS", 90_000)) / 1000)


def send(**message: object) -> None:
    print(json.dumps(message), flush=True)


def passes(step: str) -> bool:
    send(step=step)
    return bool(json.loads(input()))


class SteppingFile(claviger.File):
    def load(self) -> bytes:
        blob = super().load()
        passes("loaded")
        return blob

    def replace(self, old: bytes, new: bytes, /) -> bool:
        return passes("replacing") and super().replace(old, new) and passes("replaced")


class ForgetfulFile(claviger.File):
    def replace(self, old: bytes, new: bytes, /) -> Any:
        assert not old, "the update is repeated"
        super().replace(old, new)


class CursorFile(claviger.File):
    def replace(self, old: bytes, new: bytes, /) -> Any:
        return object()


class ShortReads(io.BytesIO):
    def read(self, size: int | None = -1, /) -> bytes:
        return super().read(7 if self.tell() < 100 else size)


def append(name: str, store: claviger.Store, text: bytes) -> bytes:
    def change(old: bytes) -> bytes:
        if text == b"fail":
            raise claviger.Error("own", "the change has failed")
        return old + text

    return keys.update_state(name, store, change)


def append_in_workers(name: str, path: str, words: list[bytes]) -> None:
    """Forks two workers with three threads each, while this process has an open connection."""

    def work(word: bytes) -> None:
        assert keys.unseal(keys.seal(word, word), word) == word
        try:
            append(name, claviger.File(path), word + b" ")
        except claviger.Error as error:
            if error.code != "overtaken":
                raise

    keys.ready()
    workers = []
    for share in (words[::2], words[1::2]):
        if pid := os.fork():
            workers.append(pid)
            continue
        try:
            with ThreadPoolExecutor(3) as threads:
                list(threads.map(work, share))
        except BaseException:
            traceback.print_exc()
            os._exit(1)
        os._exit(0)
    assert [os.waitpid(pid, 0)[1] for pid in workers] == [0, 0]


def abandon_streams(count: int) -> None:
    for _ in range(count):
        next(keys.seal_stream(io.BytesIO(bytes(200_000)), b""))


def compare_seals(count: int) -> str:
    bare = http.client.HTTPConnection(os.environ["CLAVIGER_AGENT"].removeprefix("http://"))
    headers = {"Authorization": "Bearer " + os.environ["CLAVIGER_AGENT_TOKEN"], "Additional-Data": "cm93IDc="}
    body = bytes(1024)

    def seal_bare() -> bytes:
        bare.request("POST", "/v1/claviger/seal/test", body, headers)
        return bare.getresponse().read()

    times: tuple[list[int], list[int]] = ([], [])
    for i in range(2 * count):
        start = time.perf_counter_ns()
        blob = keys.seal(body, b"row 7") if i % 2 else seal_bare()
        times[i % 2].append(time.perf_counter_ns() - start)
        assert len(blob) > len(body)
    return json.dumps([statistics.median(each) for each in times])


CALLS: dict[str, Any] = {
    "seal": keys.seal,
    "unseal": keys.unseal,
    "seal-stream": lambda data, bound: b"".join(keys.seal_stream(ShortReads(data), bound)),
    "unseal-stream": lambda data, bound: b"".join(keys.unseal_stream(ShortReads(data), bound)),
    "outdated": lambda blob: json.dumps(keys.outdated(blob)),
    "ready": keys.ready,
    "key": lambda name, version: keys.key(name.decode(), int(version)),
    "token": lambda audience, challenge, data: keys.token(audience.decode(), challenge.decode(), data),
    "sign": lambda key, payload: keys.sign(key.decode(), payload.decode()),
    "decrypt": lambda key, file: keys.decrypt(key.decode(), file),
    "identity": lambda key, version: keys.identity(key.decode(), int(version)),
    "encrypt": lambda address, data: keys.encrypt(address.decode(), data),
    "recipient": lambda address: keys.recipient(address.decode()),
    "jwks": lambda address: json.dumps(keys.jwks(address.decode())),
    "read": lambda name, path: keys.read_state(name.decode(), claviger.File(path.decode())),
    "append": lambda name, path, text: append(name.decode(), SteppingFile(path.decode()), text),
    "append-at-once": lambda name, path, words: append_in_workers(name.decode(), path.decode(), words.split()),
    "append-forgetting-return": lambda name, path: append(name.decode(), ForgetfulFile(path.decode()), b"a"),
    "append-returning-object": lambda name, path: append(name.decode(), CursorFile(path.decode()), b"b"),
    "open": lambda name: claviger.Keys(name.decode()).name,
    "seal-number": lambda: keys.seal(7, b""),  # type: ignore[arg-type]
    "abandon-streams": lambda count: abandon_streams(int(count)),
    "compare-seals": lambda count: compare_seals(int(count)),
}

for line in sys.stdin:
    call, *arguments = map(base64.b64decode, json.loads(line))
    try:
        result = CALLS[call.decode()](*arguments) or b""
        send(result=base64.b64encode(result.encode() if isinstance(result, str) else result).decode())
    except claviger.Error as error:
        send(code=error.code, detail=error.detail)
    except TypeError as error:
        send(code="TypeError", detail=str(error))
