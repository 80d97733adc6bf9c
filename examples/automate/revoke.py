"""Revokes a build, unless it has obtained keys. Usage: revoke.py SOCKET TEAM/POLICY BUILD"""

import http.client
import json
import socket
import sys
from pathlib import Path
from typing import Any

server, policy, build = sys.argv[1:]


def post(path: str, body: dict[str, str]) -> Any:
    token = Path(server).with_suffix(".token").read_text()  # new after each start
    connection = http.client.HTTPConnection("localhost")
    with socket.socket(socket.AF_UNIX) as connection.sock:
        connection.sock.connect(server)
        headers = {"Authorization": f"Bearer {token}"}
        connection.request("POST", f"/v1/policies/{policy}/{path}", json.dumps(body), headers)
        response = connection.getresponse()
        reply = json.load(response)
    for warning in reply["warnings"]:
        print("warning:", warning, file=sys.stderr)
    if response.status != 200:
        sys.exit(f"{reply['code']}: {reply['detail']}")
    return reply


plan = post("plans", {"revoke": build})
if plan["loses"] or plan.get("loses_incomplete"):
    sys.exit("\n".join(["Not signed, because the build may be in use:", *plan["says"]]))
if plan["state"] != "unchanged":
    plan = post(f"statements/{plan['statement']}/approve", {})
print(plan["state"])
