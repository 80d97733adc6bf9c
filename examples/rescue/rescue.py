#!/usr/bin/env python3
"""Read Claviger's keys and encrypted data from a snapshot and recovery shares.

This exposes the root secrets, so treat the cluster as finished afterwards.
The formats are specified in docs/reference/formats.md.
"""

import argparse
import base64
import hashlib
import hmac
import itertools
import json
import os
import re
import struct
import sys
import zipfile
import zlib
from contextlib import suppress
from fnmatch import fnmatchcase
from functools import cache
from pathlib import Path
from typing import NamedTuple

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.kdf.hkdf import HKDFExpand
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

import standards

REALMS = ("hw", "sim", "hw-debug", "sim-debug")
ORDER = 2**252 + 27742317777372353535851937790883648493
CHUNK = 65536 + 16
HEADER = struct.Struct(">8s32sQQ32sHH")
STATE_HEADER = struct.Struct(">8sQ32sHH")
WRAPPED = "claviger/wrapped-secrets/v1"
ZIP_ERRORS = (zipfile.BadZipFile, zlib.error, EOFError, KeyError, ValueError, RuntimeError)


class RescueError(Exception):
    """A failure with a message for the user. Its kind is named as in the test vectors."""

    def __init__(self, kind: str, message: str) -> None:
        super().__init__(message)
        self.kind = kind


class Share(NamedTuple):
    key_hash: bytes
    threshold: int
    x: int
    y: int


class Root(NamedTuple):
    generation: int
    secret: bytes

    @property
    def id(self) -> bytes:
        return derive(self.secret, "claviger/root-id/v1")

    def __str__(self) -> str:
        return f"root {self.generation} ({self.id.hex()})"


class Key(NamedTuple):
    """The inputs of a derivation, apart from the cluster, the realm and the root."""

    constraint: str
    name: str
    purpose: str
    counter: int


class Cluster(NamedTuple):
    id: bytes
    roots: list[Root]
    realms: tuple[str, ...] = REALMS


def note(message: str) -> None:
    print(f"rescue: {message}", file=sys.stderr)


def expand(prk: bytes, info: bytes, size: int = 32) -> bytes:
    return HKDFExpand(hashes.SHA512(), size, info).derive(prk)


def frame(width: int, *parts: bytes) -> bytes:
    return b"".join(len(part).to_bytes(width) + part for part in parts)


def derive(key: bytes, label: str) -> bytes:
    return expand(key, frame(2, b"claviger/secret/derive/v1", label.encode()) + b"\x00\x20")


def derive_key(cluster_id: bytes, root: Root, realm: str, key: Key) -> bytes:
    purposes = dict.fromkeys(("aes-256", "ed25519", "age", "x25519", "p256"), 32)
    purposes |= {f"raw/{size}": size for size in range(1, 65)}
    if key.purpose not in purposes:
        raise RescueError("usage", f"unknown purpose {key.purpose!r}: see 'key --help'")
    size = purposes[key.purpose]
    policy = key.constraint.removeprefix("POLICY:")
    binding = [int(policy != key.constraint), policy]
    info = ["claviger/derive/v1", realm, binding, key.name, key.purpose, key.counter, size]
    prk = hmac.digest(cluster_id, root.secret, "sha512")
    okm = expand(prk, standards.cbor_encode(info), size)
    if key.purpose == "x25519":
        return standards.derive_x25519(okm)
    return standards.derive_p256(okm) if key.purpose == "p256" else okm


def parse_share(text: bytes) -> Share:
    with suppress(ValueError):
        match standards.cbor_decode(bytes.fromhex(text.decode())):
            case ["claviger/share/v1", bytes(key_hash), int(needed), int(x), bytes(y)]:
                if 1 <= needed <= 64 and 1 <= x <= 64 and len(key_hash) == len(y) == 32:
                    return Share(key_hash, needed, x, int.from_bytes(y, "little"))
    raise RescueError("shares", "it is damaged, or is not a decrypted share")


def interpolate(shares: tuple[Share, ...]) -> bytes:
    total = 0
    for share in shares:
        term = share.y
        for other in shares:
            if other.x != share.x:
                term = term * other.x * pow(other.x - share.x, -1, ORDER) % ORDER
        total += term
    return (total % ORDER).to_bytes(32, "little")


@cache
def combine(shares: frozenset[Share]) -> standards.XWing:
    """Return the recovery key from shares of one key hash, of which some may be wrong."""
    for needed, key_hash in sorted({(s.threshold, s.key_hash) for s in shares}):
        for subset in itertools.combinations(shares, needed):
            seed = derive(interpolate(subset), "claviger/recovery-key/v1")
            key = standards.XWing(standards.derive_xwing(seed))
            if hashlib.sha256(key.public).digest() == key_hash:
                return key
    count = len({share.x for share in shares})
    if count < needed:
        raise RescueError("shares", f"too few shares: got {count} of the {needed} needed")
    raise RescueError("shares", "a share is wrong: add the share of another operator")


def unwrap(file: bytes, identity: bytes, shares: list[Share]) -> list[Root]:
    try:
        label, owner, key_hash, message = standards.cbor_decode(file)
        if label != WRAPPED or owner != identity:
            raise RescueError("wrapped", "it belongs to another cluster")
        fitting = frozenset(share for share in shares if share.key_hash == key_hash)
        if not fitting:
            raise RescueError("wrapped", "it needs the shares of another recovery key")
        key = combine(fitting)
        info = standards.cbor_encode([WRAPPED, identity, key_hash])
        secrets = standards.cbor_decode(key.open(standards.AES_256_GCM, info, message))
        label, seed, roots = secrets[0] if len(secrets) == 2 else secrets
        if label != "claviger/secrets/v1" or not all(isinstance(r, bytes) for r in roots):
            raise RescueError("wrapped", "its content has an unknown format")
        public = Ed25519PrivateKey.from_private_bytes(seed).public_key()
    except (ValueError, TypeError, InvalidTag):
        raise RescueError("wrapped", "it is damaged") from None
    if public.public_bytes(Encoding.Raw, PublicFormat.Raw) != identity:
        raise RescueError("identity", "it is forged: its identity seed is not the cluster's")
    return list(itertools.starmap(Root, enumerate(roots, 1)))


def read_snapshot(path: Path) -> tuple[bytes, bytes, dict[str, bytes]]:
    """Return the cluster id, the identity key, and the intact members that a rescue needs."""
    patterns = ("cluster.json", "*/data/shares*/share-*.age", "*/data/roots-*.wrapped")
    members = {}
    try:
        with zipfile.ZipFile(path) as archive:
            index = json.loads(archive.read("snapshot.index"))
            if index["format"] != 1:
                raise RescueError("snapshot", f"{path} has an unknown snapshot format")
            for name, digest in index["files"].items():
                if any(fnmatchcase(name, pattern) for pattern in patterns):
                    with suppress(*ZIP_ERRORS):
                        content = archive.read(name)
                        if hashlib.sha256(content).hexdigest() == digest:
                            members[name] = content
                    if name not in members:
                        note(f"skipping {name!r} in the snapshot: it is damaged")
        about = json.loads(members["cluster.json"])
        return bytes.fromhex(about["cluster_id"]), base64.b64decode(about["identity_key"]), members
    except ZIP_ERRORS as error:
        raise RescueError("snapshot", f"{path} is damaged, or is not a snapshot: {error}") from None


def decrypt_shares(key_file: Path, members: dict[str, bytes]) -> list[Share]:
    try:
        identity = standards.age_parse_identity(key_file.read_text(errors="replace"))
    except ValueError as error:
        raise RescueError("shares", f"{error}; try 'age --decrypt' and --share") from None
    shares = []
    for content in {content for name, content in members.items() if name.endswith(".age")}:
        with suppress(ValueError, InvalidTag):
            shares.append(parse_share(standards.age_decrypt(identity, content)))
    if not shares:
        raise RescueError("shares", "wrong key: it opens no share in this snapshot")
    return shares


def load_cluster(snapshot: Path, key_files: list[Path], share_files: list[Path]) -> Cluster:
    cluster_id, identity, members = read_snapshot(snapshot)
    shares = []
    for path in key_files + share_files:
        try:
            if path in key_files:
                shares += decrypt_shares(path, members)
            else:
                shares.append(parse_share(path.read_bytes()))
        except RescueError as error:
            note(f"skipping {path}: {error}")
    if not shares:
        raise RescueError("shares", "too few shares: give --share-key or --share for each operator")
    roots: set[Root] = set()
    problems = set()
    for name, content in members.items():
        try:
            if name.endswith(".wrapped"):
                roots.update(unwrap(content, identity, shares))
        except RescueError as error:
            problems.add(str(error))
    causes = "; ".join(sorted(problems))
    if not roots:
        raise RescueError("wrapped", f"no file of wrapped roots opens: {causes or 'none is intact'}")
    if problems:
        note(f"skipping a file of wrapped roots: {causes}")
    note("the roots are now exposed: treat the cluster as finished")
    return Cluster(cluster_id, sorted(roots))


def blob_key(key: bytes, header: bytes, additional: bytes) -> bytes:
    digest = hashlib.sha256(frame(4, b"claviger/seal/v1", header, additional))
    return derive(key, "claviger/seal/v1/" + digest.hexdigest())


def open_chunks(key: bytes, body: memoryview) -> bytes:
    """Return the whole plaintext. InvalidTag means that the key may be wrong."""
    cipher = AESGCM(key)
    chunks = []
    for number, start in enumerate(range(0, len(body), CHUNK)):
        nonce = number.to_bytes(11) + bytes([start + CHUNK >= len(body)])
        try:
            chunks.append(cipher.decrypt(nonce, bytes(body[start : start + CHUNK]), None))
        except InvalidTag:
            if number == 0:
                raise
            raise RescueError("payload", f"the blob is damaged or cut in chunk {number + 1}") from None
    if not chunks or (len(chunks) > 1 and not chunks[-1]):
        raise RescueError("payload", "the blob is damaged: its last chunk is missing or empty")
    return b"".join(chunks)


def open_blob(cluster: Cluster, blob: bytes, additional: bytes) -> bytes:
    if blob.startswith(b"CLVSTAT1"):
        raise RescueError("format", "this is the blob of a state: use the command 'state'")
    if len(blob) < HEADER.size or not blob.startswith(b"CLVSEAL1"):
        raise RescueError("format", "this is not a sealed blob, or its header is damaged")
    _, cluster_id, generation, counter, root_id, c, n = HEADER.unpack_from(blob)
    end = HEADER.size + c + n + 32
    texts = blob[HEADER.size : end - 32]
    valid = any(cluster_id) and generation and counter and 0 < c <= 4096 and 0 < n <= 256
    if not valid or len(blob) < end or not texts.isascii():
        raise RescueError("format", "the blob's header is damaged")
    if cluster_id != cluster.id:
        raise RescueError("root", f"the blob belongs to another cluster, {cluster_id.hex()}")
    key = Key(texts[:c].decode(), texts[c:].decode(), "aes-256", counter)
    roots = [r for r in cluster.roots if r.generation == generation and root_id in (r.id, bytes(32))]
    if not roots:
        raise RescueError("root", f"the snapshot lacks the blob's root {generation}: take one from after the last restore")
    for root, realm in itertools.product(roots, cluster.realms):
        secret = blob_key(derive_key(cluster.id, root, realm, key), blob[:end], additional)
        with suppress(InvalidTag):
            plaintext = open_chunks(secret, memoryview(blob)[end:])
            note(f"opened with {key}, realm {realm}, {root}")
            return plaintext
    raise RescueError("payload", "wrong additional data, or the blob is damaged")


def open_state(cluster: Cluster, blob: bytes) -> bytes:
    if len(blob) < STATE_HEADER.size or not blob.startswith(b"CLVSTAT1"):
        raise RescueError("format", "this is not the blob of a state, or its header is damaged")
    _, version, _, n, r = STATE_HEADER.unpack_from(blob)
    end = STATE_HEADER.size + n + r
    name = blob[STATE_HEADER.size : STATE_HEADER.size + n]
    if not version or r > 1024 or len(blob) < end or not re.fullmatch(b"[!-~]{1,128}", name):
        raise RescueError("format", "the state's header is damaged")
    data = open_blob(cluster, blob[end:], blob[:end])
    note(f"this is version {version} of the state {name.decode()}; a newer one may exist")
    return data


def open_transit(cluster: Cluster, constraint: str, name: str, value: bytes, context: bytes, associated: bytes) -> bytes:
    found = re.fullmatch(rb"vault:v([1-9][0-9]{0,18}):(.*)", value.strip())
    data = b""
    with suppress(ValueError):
        data = base64.b64decode(found[2], validate=True) if found else b""
    if not found or len(data) < 24 + 16:
        raise RescueError("format", "the transit value is damaged: expected vault:vN:BASE64")
    key = Key(constraint, f"transit/{name}", "aes-256", int(found[1]))
    info = b"claviger/transit/v1\x00" + data[:24] + context
    for root, realm in itertools.product(cluster.roots, cluster.realms):
        cipher = AESGCM(expand(derive_key(cluster.id, root, realm, key), info))
        with suppress(InvalidTag):
            plaintext = cipher.decrypt(bytes(12), data[24:], associated)
            note(f"opened with {key}, realm {realm}, {root}")
            return plaintext
    raise RescueError(
        "payload",
        "no root opens the value: unknown policy, wrong key name, wrong context or associated data, a damaged value, or a snapshot from before a restore",
    )


def open_age(cluster: Cluster, constraint: str, name: str, last_counter: int, binary: bytes) -> bytes:
    try:
        file = standards.AgeFile(binary)
        for counter, root, realm in itertools.product(range(1, last_counter + 1), cluster.roots, cluster.realms):
            key = Key(constraint, name, "age", counter)
            if file_key := file.unwrap_x25519(derive_key(cluster.id, root, realm, key)):
                plaintext = file.open(file_key)
                note(f"opened with {key}, realm {realm}, {root}")
                return plaintext
    except (ValueError, InvalidTag):
        raise RescueError("payload", "this is not a binary age file, or it is damaged") from None
    raise RescueError("payload", f"no key version up to {last_counter} opens the file: a wrong address, or a snapshot from before a restore")


def named_key(cluster: Cluster, args: argparse.Namespace) -> bytes:
    roots = [r for r in cluster.roots if args.root in (None, str(r.generation), r.id.hex())]
    if len(roots) != 1:
        choices = ", ".join(map(str, cluster.roots))
        raise RescueError("root", f"choose one root with --root; the snapshot has {choices}")
    if not re.fullmatch("[!-~]{1,256}", args.name):
        raise RescueError("usage", "a key's name has 1 to 256 visible ASCII characters")
    if not 1 <= args.counter < (2**64 if args.constraint.startswith("POLICY:") else 2):
        raise RescueError("usage", "the counter starts at 1, and is always 1 without a policy")
    key = Key(args.constraint, args.name, args.purpose, args.counter)
    secret = derive_key(cluster.id, roots[0], args.realm, key)
    note("any input gives some key, even an unknown policy: try the key on your data")
    text = standards.age_identity(secret) if key.purpose == "age" else secret.hex()
    return secret if args.binary else f"{text}\n".encode()


def policy_argument(text: str) -> str:
    found = re.fullmatch("(?:POLICY:)?([0-9a-fA-F]{64})", text)
    if not found:
        raise argparse.ArgumentTypeError("unknown policy: give its id of 64 hexadecimal digits, not its name")
    return "POLICY:" + found[1].lower()


def address_argument(text: str) -> tuple[str, str]:
    found = re.fullmatch("([^/]+)/([a-z0-9_-]{1,64})/([a-z0-9_-]{1,64})", text)
    if not found:
        raise argparse.ArgumentTypeError("write POLICY:<id>/NAME/KEY")
    return policy_argument(found[1]), f"{found[2]}/key/{found[3]}"


def constraint_argument(text: str) -> str:
    return policy_argument(text) if text.startswith("POLICY:") else text


def add_data_option(parser: argparse.ArgumentParser, flag: str) -> None:
    """Add --FLAG TEXT and --FLAG-file FILE, which both give bytes."""
    group = parser.add_mutually_exclusive_group()
    option = group.add_argument(flag, type=os.fsencode, default=b"", metavar="TEXT", help="not in Base64; empty by default")
    group.add_argument(f"{flag}-file", dest=option.dest, type=read_input, default=b"", metavar="FILE", help="the same, for binary or secret data")


def read_input(name: str) -> bytes:
    return sys.stdin.buffer.read() if name == "-" else Path(name).read_bytes()


def parse_arguments() -> argparse.Namespace:
    common = argparse.ArgumentParser(add_help=False)
    add = common.add_argument
    add("--snapshot", type=Path, required=True, metavar="ZIP", help="the cluster's snapshot")
    add("--share-key", type=Path, action="append", default=[], metavar="FILE", help="an operator's post-quantum share key; repeat for each")
    add("--share", type=Path, action="append", default=[], metavar="FILE", help="a share that age has decrypted; repeat for each")
    add("--out", type=Path, metavar="FILE", help="a new file, instead of standard output")
    parser = argparse.ArgumentParser(description=__doc__, epilog="Each command has its own --help.")
    commands = parser.add_subparsers(dest="command", required=True)

    blob = commands.add_parser("blob", parents=[common], help="open a sealed blob")
    blob.add_argument("file", help="the blob, or - for standard input")
    add_data_option(blob, "--additional-data")

    state = commands.add_parser("state", parents=[common], help="open the blob of a state")
    state.add_argument("file", help="the blob, or - for standard input")

    transit = commands.add_parser("transit", parents=[common], help="decrypt a transit value")
    add = transit.add_argument
    add("file", help="a file with one value, or - for standard input")
    add("--policy", type=policy_argument, required=True, metavar="ID", help="the agent's policy")
    add("--name", required=True, help="the transit key, without transit/")
    add_data_option(transit, "--context")
    add_data_option(transit, "--associated-data")

    add = commands.add_parser("age", parents=[common], help="open an age file for a key pair").add_argument
    add("file", help="the file, or - for standard input")
    add("--address", type=address_argument, required=True, help="the key pair, as POLICY:<id>/NAME/KEY")
    add("--last-counter", type=int, default=1000, metavar="N", help="the last key version to try; 1000 by default")

    key = commands.add_parser("key", parents=[common], help="derive a named key")
    add = key.add_mutually_exclusive_group(required=True).add_argument
    add("--policy", dest="constraint", type=policy_argument, metavar="ID", help="the policy's id")
    add("--constraint", type=constraint_argument, help="exactly as the cluster printed it")
    add = key.add_argument
    add("--name", required=True, help="the full name, such as APP/key/db")
    add("--purpose", required=True, help="aes-256, raw/1 to raw/64, age, ed25519, x25519 or p256")
    add("--counter", type=int, required=True, help="the key version; 1 without a policy")
    add("--realm", choices=REALMS, required=True, help="hw on real hardware")
    add("--root", help="the root's generation or id, if there are several")
    add("--binary", action="store_true", help="write bytes, not hexadecimal or an age identity")
    return parser.parse_args()


def write_new_file(path: Path, content: bytes) -> None:
    """Write a file that only its owner can read, and leave no part of it on failure."""
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
    try:
        with open(descriptor, "wb") as file:
            file.write(content)
    except BaseException:
        path.unlink()
        raise


def main() -> int:
    try:
        args = parse_arguments()
        cluster = load_cluster(args.snapshot, args.share_key, args.share)
        if args.command == "blob":
            result = open_blob(cluster, read_input(args.file), args.additional_data)
        elif args.command == "state":
            result = open_state(cluster, read_input(args.file))
        elif args.command == "transit":
            value = read_input(args.file)
            result = open_transit(cluster, args.policy, args.name, value, args.context, args.associated_data)
        elif args.command == "age":
            constraint, name = args.address
            result = open_age(cluster, constraint, name, args.last_counter, read_input(args.file))
        else:
            result = named_key(cluster, args)
        if args.out:
            write_new_file(args.out, result)
        else:
            sys.stdout.buffer.write(result)
            sys.stdout.buffer.flush()
    except (RescueError, OSError) as error:
        note(f"error: {error}")
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
