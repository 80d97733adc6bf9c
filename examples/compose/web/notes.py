"""Stands in for your application. POST adds a note, and every request lists all notes. There is no login."""

import signal
import ssl
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from clients import count_visit, query

MAX_NOTE = 16384
CERTIFICATE_AND_KEY = "/run/tls/both.pem"


class Notes(BaseHTTPRequestHandler):
    timeout = 30

    def do_GET(self) -> None:
        lines = [b"Visit %d. Notes:" % count_visit(), *query("SELECT note FROM notes ORDER BY id")]
        body = b"\n".join(lines) + b"\n"
        self.send_response(200)
        self.send_header("Content-Type", "text/plain; charset=utf-8")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def do_POST(self) -> None:
        length = int(self.headers.get("Content-Length", 0))
        if not 0 < length <= MAX_NOTE:
            self.send_error(400, f"A note has 1 to {MAX_NOTE} bytes")
            return
        query("INSERT INTO notes (note) VALUES ($1)", self.rfile.read(length))
        self.do_GET()


tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
# The guest sends SIGHUP when it has renewed the certificate.
signal.signal(signal.SIGHUP, lambda *_: tls.load_cert_chain(CERTIFICATE_AND_KEY))
tls.load_cert_chain(CERTIFICATE_AND_KEY)

query("CREATE TABLE IF NOT EXISTS notes (id bigint GENERATED ALWAYS AS IDENTITY, note text NOT NULL)")

http = ThreadingHTTPServer(("", 8080), Notes)
https = ThreadingHTTPServer(("", 8443), Notes)
https.socket = tls.wrap_socket(https.socket, server_side=True, do_handshake_on_connect=False)
threading.Thread(target=http.serve_forever, daemon=True).start()
print("Listening on ports 8080 and 8443", flush=True)
https.serve_forever()
