"""Check rescue.py against the test vectors, and against data that a release recorded."""

import hashlib
import io
import json
import subprocess
import sys
import tempfile
import unittest
import zipfile
from collections.abc import Callable
from contextlib import redirect_stderr
from pathlib import Path
from typing import Any

from cryptography.hazmat.primitives.asymmetric import ec, ed25519, x25519
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

import rescue
import standards

HERE = Path(__file__).resolve().parent
VECTORS = HERE.parents[1] / "docs/reference/vectors"
DATA = HERE / "testdata/0.12.0"
EXPECTED = json.loads((DATA / "expected.json").read_text())
KEYS = ("--share-key", "alice-share.key", "--share-key", "carol-share.key")
SHARES = ("--share", "bob.share", "--share", "carol.share")
BLOB = ("blob", "v3.blob", "--additional-data", "row 7")
unhex = bytes.fromhex


def load(name: str) -> Any:
    return json.loads((VECTORS / name).read_text())


def cluster_of(file: Any) -> rescue.Cluster:
    roots = [rescue.Root(i, unhex(root)) for i, root in enumerate(file["roots"], 1)]
    return rescue.Cluster(unhex(file["cluster_id"]), roots, (file["realm"],))


def public_key(purpose: str, key: bytes) -> bytes:
    if purpose == "p256":
        point = ec.derive_private_key(int.from_bytes(key), ec.SECP256R1()).public_key()
        return point.public_bytes(Encoding.X962, PublicFormat.UncompressedPoint)
    if purpose == "ed25519":
        signer = ed25519.Ed25519PrivateKey.from_private_bytes(key)
        return signer.public_key().public_bytes(Encoding.Raw, PublicFormat.Raw)
    private = x25519.X25519PrivateKey.from_private_bytes(key)
    return private.public_key().public_bytes(Encoding.Raw, PublicFormat.Raw)


class Vectors(unittest.TestCase):
    def check_all(self, file: Any, check: Callable[[Any], None], failing: bool = True) -> None:
        outcomes = {vector.get("expect", "success") for vector in file["vectors"]}
        self.assertIn("success", outcomes)
        self.assertEqual(len(outcomes) > 1, failing)
        for vector in file["vectors"]:
            with self.subTest(vector["comment"]), redirect_stderr(io.StringIO()):
                outcome = "success"
                try:
                    check(vector)
                except rescue.RescueError as error:
                    outcome = error.kind
                self.assertEqual(outcome, vector.get("expect", "success"))

    def test_derivation(self) -> None:
        def check(v: Any) -> None:
            constraint = v.get("constraint") or "POLICY:" + v["policy"]
            key = rescue.Key(constraint, v["name"], v["purpose"], v["counter"])
            root = rescue.Root(1, unhex(v["root"]))
            secret = rescue.derive_key(unhex(v["cluster_id"]), root, v["realm"], key)
            self.assertEqual(secret.hex(), v["key"])
            if "public" in v:
                self.assertEqual(public_key(key.purpose, secret).hex(), v["public"])
            if "age_secret" in v:
                self.assertEqual(standards.age_identity(secret), v["age_secret"])

        self.check_all(load("derivation.json"), check, failing=False)

    def test_roots(self) -> None:
        def check(v: Any) -> None:
            shares = [rescue.parse_share(s.encode()) for s in v["shares"]]
            wrapped = unhex(file["files"][v["wrapped"]])
            roots = rescue.unwrap(wrapped, unhex(v["identity_key"]), shares)
            self.assertEqual([root.secret.hex() for root in roots], v["roots"])
            self.assertEqual([root.id.hex() for root in roots], v["root_ids"])

        file = load("roots.json")
        self.check_all(file, check)

    def test_blobs(self) -> None:
        def check(v: Any) -> None:
            blob = b"".join(bytes(p) if isinstance(p, int) else unhex(p) for p in v["blob"])
            plaintext = rescue.open_blob(cluster_of(file), blob, unhex(v["additional_data"]))
            self.assertEqual(len(plaintext), v["plaintext_size"])
            self.assertEqual(hashlib.sha256(plaintext).hexdigest(), v["plaintext_sha256"])

        file = load("blobs.json")
        self.check_all(file, check)

    def test_states(self) -> None:
        def check(v: Any) -> None:
            self.assertEqual(rescue.open_state(cluster_of(file), unhex(v["blob"])).hex(), v["data"])

        file = load("states.json")
        self.check_all(file, check)

    def test_transit(self) -> None:
        def check(v: Any) -> None:
            inputs = (v["value"].encode(), unhex(v["context"]), unhex(v["associated_data"]))
            policy = "POLICY:" + file["policy"]
            plaintext = rescue.open_transit(cluster_of(file), policy, v["name"], *inputs)
            self.assertEqual(plaintext.hex(), v["plaintext"])

        file = load("transit.json")
        self.check_all(file, check)


class CommandLine(unittest.TestCase):
    def setUp(self) -> None:
        self.folder = Path(self.enterContext(tempfile.TemporaryDirectory()))

    def call(self, *args: str, stdin: bytes = b"") -> subprocess.CompletedProcess[bytes]:
        snapshot = () if "--snapshot" in args else ("--snapshot", "snapshot.zip")
        command = [sys.executable, "-B", str(HERE / "rescue.py"), *args, *snapshot]
        return subprocess.run(command, input=stdin, capture_output=True, cwd=DATA, check=False)

    def succeeds(self, *args: str, stdin: bytes = b"") -> bytes:
        result = self.call(*args, stdin=stdin)
        self.assertEqual(result.returncode, 0, result.stderr)
        return result.stdout

    def fails(self, cause: str, *args: str, stdin: bytes = b"") -> None:
        result = self.call(*args, stdin=stdin)
        self.assertNotEqual(result.returncode, 0)
        self.assertEqual(result.stdout, b"")
        self.assertIn(cause, result.stderr.decode())
        self.assertNotIn("Traceback", result.stderr.decode())

    def write(self, name: str, content: str | bytes) -> str:
        path = self.folder / name
        path.write_bytes(content.encode() if isinstance(content, str) else content)
        return str(path)

    def damaged_snapshot(self, member: str) -> tuple[str, str]:
        path = self.folder / "damaged.zip"
        with zipfile.ZipFile(DATA / "snapshot.zip") as old, zipfile.ZipFile(path, "w") as new:
            for name in old.namelist():
                new.writestr(name, old.read(name) + (b" " if member in name else b""))
        return "--snapshot", str(path)

    def test_recorded_shares_and_roots(self) -> None:
        members = rescue.read_snapshot(DATA / "snapshot.zip")[2]
        for name in ("alice", "bob", "carol"):
            share = rescue.parse_share((DATA / f"{name}.share").read_bytes())
            self.assertEqual(rescue.decrypt_shares(DATA / f"{name}-share.key", members), [share])
        key = ("key", "--policy", EXPECTED["policy"], "--name", "db", "--purpose", "raw/32")
        first, second = EXPECTED["root_ids"]
        roots = f"root 1 ({first}), root 2 ({second})"
        self.fails(roots, *key, "--counter", "1", "--realm", "sim", *SHARES)

    def test_recorded_blobs(self) -> None:
        files = {path.name for path in DATA.glob("*.blob")}
        self.assertTrue(files)
        self.assertEqual({v["file"] for v in EXPECTED["blobs"]}, files)
        for v in EXPECTED["blobs"]:
            out = self.succeeds("blob", v["file"], "--additional-data", v["additional_data"], *KEYS)
            if "plaintext" in v:
                self.assertEqual(out.decode(), v["plaintext"])
            else:
                self.assertEqual(hashlib.sha256(out).hexdigest(), v["plaintext_sha256"])

    def test_recorded_transit_values(self) -> None:
        self.assertTrue(EXPECTED["transit"])
        for v in EXPECTED["transit"]:
            args = ["transit", "-", "--policy", EXPECTED["policy"], "--name", v["name"]]
            args += ["--context-file", self.write("context", v["context"])]
            args += ["--associated-data", v["associated_data"]]
            out = self.succeeds(*args, *SHARES, stdin=v["value"].encode() + b"\n")
            self.assertEqual(out.decode(), v["plaintext"])

    def test_age_file(self) -> None:
        """The program age has made the file from `seq 15000`, for a stranger and for version 3 of the pair."""
        file = (HERE / "testdata/inbox.age").read_bytes()
        args = ("age", "-", *SHARES, "--address", f"POLICY:{EXPECTED['policy']}/orders/inbox")
        self.assertEqual(self.succeeds(*args, stdin=file), b"".join(b"%d\n" % n for n in range(1, 15001)))
        self.fails("no key version up to 2", *args, "--last-counter", "2", stdin=file)
        self.fails("write POLICY:", *args, "--address", "inbox", stdin=file)
        added = file.replace(b"\n--- ", b"\n-> other\n\n--- ", 1)
        for bad in (b"", file[:100], file[:-1], file + b"x", added, file[: file.index(b"\n--- ") + 65]):
            self.fails("damaged", *args, stdin=bad)

    def test_recorded_keys(self) -> None:
        self.assertTrue(EXPECTED["keys"])
        for v in EXPECTED["keys"]:
            args = [f"--{field}={v[field]}" for field in ("constraint", "name", "purpose", "counter")]
            args += [f"--root={v['generation']}", f"--realm={EXPECTED['realm']}"]
            self.assertEqual(self.succeeds("key", *args, *SHARES).decode(), v["key"] + "\n")

    def test_snapshot_before_the_restore(self) -> None:
        old = ("--snapshot", "before-restore.zip", *KEYS)
        out = self.succeeds("blob", "v2.blob", "--additional-data", "row 7", *old)
        self.assertEqual(out, b"two chairs, version 2")
        self.fails("lacks the blob's root 2", *BLOB, *old)

    def test_bad_shares(self) -> None:
        self.fails("too few shares", *BLOB, "--share", "bob.share", "--share-key", "bob-share.key")
        stranger = self.write("key", standards.age_identity(bytes(32), "AGE-SECRET-KEY-PQ-"))
        self.fails("wrong key", *BLOB, "--share", "bob.share", "--share-key", stranger)
        wrong = self.write("share", (DATA / "alice.share").read_text().strip()[:-8] + "00000000")
        self.fails("a share is wrong", *BLOB, "--share", "bob.share", "--share", wrong)
        self.succeeds(*BLOB, *SHARES, "--share", wrong, "--share", "v1.blob")

    def test_wrong_inputs(self) -> None:
        self.fails("wrong additional data", "blob", "v1.blob", *SHARES)
        self.fails("No such file", "blob", "missing.blob", *SHARES)
        value = EXPECTED["transit"][0]["value"].encode()
        for policy in ("acme/orders", "0" * 64):
            args = ("transit", "-", "--name", "orders", "--policy", policy)
            self.fails("unknown policy", *args, *SHARES, stdin=value)

    def test_damaged_snapshots(self) -> None:
        self.fails("is not a snapshot", *BLOB, *SHARES, "--snapshot", "v1.blob")
        self.fails("damaged", *BLOB, *SHARES, *self.damaged_snapshot("cluster.json"))
        self.fails("damaged", *BLOB, *SHARES, *self.damaged_snapshot("/roots-"))
        self.succeeds(*BLOB, *SHARES, *self.damaged_snapshot("a/data/roots-"))

    def test_output_is_complete_and_private(self) -> None:
        out = self.folder / "out"
        cut = (DATA / "v3-long.blob").read_bytes()[:-1]
        self.fails("cut in chunk 2", "blob", "-", *SHARES, stdin=cut)
        self.fails("cut in chunk 2", "blob", "-", *SHARES, "--out", str(out), stdin=cut)
        self.assertFalse(out.exists())
        self.succeeds(*BLOB, *SHARES, "--out", str(out))
        self.fails("File exists", "blob", "v3-long.blob", *SHARES, "--out", str(out))
        self.assertEqual(out.read_bytes(), b"two chairs, version 3")
        self.assertEqual(out.stat().st_mode & 0o777, 0o600)
