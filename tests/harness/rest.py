"""HTTP clients for the REST API and the metrics."""

import json
import re
import threading
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, closing, contextmanager
from dataclasses import dataclass
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from ssl import SSLContext
from typing import Any
from urllib.parse import urlsplit

from .waiting import TIMEOUT_S, wait_until

JSON = {"Content-Type": "application/json"}


def exchange(url: str, method: str, path: str, body: str | bytes | None, timeout: float) -> tuple[int, str, str]:
    """Returns the status, the text and the `Location` header."""
    with closing(HTTPConnection(url.removeprefix("http://"), timeout=timeout)) as connection:
        connection.request(method, path, body, JSON)
        response = connection.getresponse()
        return response.status, response.read().decode(errors="replace"), response.headers.get("Location", "")


def request(url: str, method: str, path: str, body: str | bytes | None = None) -> tuple[int, str]:
    """Returns the status and the text of the response. Follows no redirect."""
    return exchange(url, method, path, body, TIMEOUT_S)[:2]


@contextmanager
def proxy(url: str, intercept: Callable[[str], int | None]) -> Iterator[str]:
    """Yields the URL of a proxy for `url`. It first calls `intercept` with each path, which may return the status to answer."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
            status, answer = intercept(self.path), b""
            if status is None:
                with closing(HTTPConnection(url.removeprefix("http://"), timeout=TIMEOUT_S)) as connection:
                    connection.request(self.command, self.path, body, JSON)
                    response = connection.getresponse()
                    status, answer = response.status, response.read()
            self.send_response(status)
            self.end_headers()
            self.wfile.write(answer)

        do_POST = do_PUT = do_DELETE = do_GET

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()


def refusing_proxy(url: str, path_suffix: str, status: int) -> AbstractContextManager[str]:
    """A proxy that answers `status` for the paths with that suffix."""
    return proxy(url, lambda path: status if path.endswith(path_suffix) else None)


class TryAgain(Exception):
    """The answer was 307 or 503."""


def call(url: str, method: str, path: str, body: object = None, timeout: float = TIMEOUT_S) -> Any:
    """Sends JSON and returns JSON. Follows redirects and retries after 503. The call must succeed."""
    host, target = url, path

    def attempt() -> str:
        nonlocal host, target
        status, text, location = exchange(host, method, target, None if body is None else json.dumps(body), timeout)
        if status < 300:
            return text or "null"
        assert status in (307, 503), f"{method} {path}: {status} {text}"
        parts = urlsplit(location)
        host, target = (parts.netloc, f"{parts.path}?{parts.query}") if status == 307 else (url, path)
        raise TryAgain(f"{status} {text}")

    return json.loads(wait_until(attempt, f"{method} {path} succeeds", timeout, ignoring=(TryAgain,)))


def get_text(url: str) -> str:
    with urllib.request.urlopen(url, timeout=TIMEOUT_S) as response:
        return str(response.read(), "utf-8")


def metric(url: str, name: str) -> list[float]:
    """Returns the values of all series of a metric."""
    return [float(value) for value in re.findall(rf"\n{name}(?:{{.*}})? (\S+)", get_text(f"{url}/metrics"))]


class NoRedirects(urllib.request.HTTPRedirectHandler):
    def redirect_request(self, *_: Any) -> None:
        return None


@dataclass
class Admin:
    """A REST client for which a redirect is an error. A path is below `/admin/v2/`, unless it starts with a slash."""

    url: str
    token: str = ""
    tls: SSLContext | None = None

    def __call__(self, method: str, path: str, body: Any = None) -> Any:
        headers = {"Content-Type": "application/json"} | ({"Authorization": f"Bearer {self.token}"} if self.token else {})
        data = None if body is None else json.dumps(body).encode()
        url = self.url + (path if path.startswith("/") else f"/admin/v2/{path}")
        request = urllib.request.Request(url, data, headers, method=method)
        opener = urllib.request.build_opener(NoRedirects, urllib.request.HTTPSHandler(context=self.tls))
        with opener.open(request, timeout=TIMEOUT_S) as response:
            return json.loads(response.read() or "null")
