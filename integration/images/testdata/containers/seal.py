"""Runs in the container web. It sends its input to one route of the agent, and writes the result to its output."""

import os
import sys
import urllib.request

headers = {"Authorization": "Bearer " + os.environ["CLAVIGER_AGENT_TOKEN"], "Additional-Data": "-"}
request = urllib.request.Request(os.environ["CLAVIGER_AGENT"] + "/v1/claviger/" + sys.argv[1], sys.stdin.buffer.read(), headers)
sys.stdout.buffer.write(urllib.request.urlopen(request).read())
