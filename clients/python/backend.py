"""Builds the wheel, for pip (PEP 517) and as 'python3 backend.py FOLDER'. It downloads nothing, and its result depends only on the commit."""

import base64
import hashlib
import re
import sys
import zipfile
from pathlib import Path

FOLDER = Path(__file__).resolve().parent
CHECKOUT = FOLDER.parent.parent
METADATA = """Metadata-Version: 2.1
Name: claviger
Version: {}
Summary: Sealing, states and key pairs through the Claviger agent
License: Apache-2.0
Requires-Python: >=3.10
"""


def build_wheel(wheel_directory: str, config_settings: object = None, metadata_directory: object = None) -> str:
    release = re.findall(r'const Release = "(.*)"', (CHECKOUT / "internal/buildinfo/release.go").read_text("utf-8"))[0]
    version = release.replace("-dev", ".dev0").replace("-", "")
    info = f"claviger-{version}.dist-info/"
    files = {f"claviger/{path.name}": path.read_bytes() for path in sorted((FOLDER / "claviger").iterdir()) if path.suffix in (".py", ".typed")}
    files[info + "LICENSE"] = (CHECKOUT / "LICENSE").read_bytes()
    files[info + "METADATA"] = METADATA.format(version).encode()
    files[info + "WHEEL"] = b"Wheel-Version: 1.0\nGenerator: claviger\nRoot-Is-Purelib: true\nTag: py3-none-any\n"
    files[info + "entry_points.txt"] = b"[pytest11]\nclaviger = claviger.testing\n"
    record = ""
    for name, content in files.items():
        digest = base64.urlsafe_b64encode(hashlib.sha256(content).digest()).decode().rstrip("=")
        record += f"{name},sha256={digest},{len(content)}\n"
    files[info + "RECORD"] = f"{record}{info}RECORD,,\n".encode()

    wheel_name = f"claviger-{version}-py3-none-any.whl"
    with zipfile.ZipFile(Path(wheel_directory, wheel_name), "w") as wheel:
        for name, content in files.items():
            entry = zipfile.ZipInfo(name)  # dated 1980, and not compressed, so that the version of zlib plays no part
            entry.external_attr = 0o100644 << 16
            wheel.writestr(entry, content)
    return wheel_name


if __name__ == "__main__":
    print(build_wheel(sys.argv[1]))
