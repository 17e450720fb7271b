"""An HTTP server on loopback that answers by itself, or passes requests on to the tests' S3 server."""

from __future__ import annotations

import http.client
import threading
from contextlib import closing, contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from tests.support.cluster.ports import HOST


class _Handler(BaseHTTPRequestHandler):
    disable_nagle_algorithm = True
    is_cut = False
    """`answer` sets this to end the connection in the middle of the reply."""

    def do_GET(self):
        self.body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.server.requests.append(self)
        status, text = self.server.answer(self) or (None, "")
        status, headers, body = (status, [], text.encode()) if status else self._pass_on()
        self.send_response_only(status)
        for name, value in headers or [("Content-Length", len(body))]:
            if name != "Transfer-Encoding":
                self.send_header(name, value)
        with suppress(ConnectionError):  # an aborted upload drops its requests
            self.end_headers()
            self.wfile.write(body[: len(body) // 2] if self.is_cut else body)

    do_HEAD = do_PUT = do_POST = do_DELETE = do_GET

    def _pass_on(self):
        with closing(http.client.HTTPConnection(HOST, self.server.store_port)) as connection:
            connection.request(self.command, self.path, self.body, dict(self.headers))
            reply = connection.getresponse()
            return reply.status, reply.getheaders(), reply.read()


class _Server(ThreadingHTTPServer):
    request_queue_size = 128


@contextmanager
def http_mock(store_port=None, tls=None):
    """Yield a server with `url` and `requests`.  `answer(request)` gives a status and a text, or None."""
    with _Server((HOST, 0), _Handler) as server:
        if tls:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        server.url = f"{'https' if tls else 'http'}://{HOST}:{server.server_port}"
        server.requests, server.answer, server.store_port = [], lambda _request: None, store_port
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            yield server
        finally:
            server.shutdown()
