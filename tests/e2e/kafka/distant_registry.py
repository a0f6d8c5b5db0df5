"""Stands in for Confluent's registry, which has contexts, GUIDs, rules and a rate limit, and is not published for tests."""

import json
import threading
import time
import uuid
from collections import deque
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any
from urllib.parse import parse_qs, unquote, urlsplit

PAGE = 1000


class DistantRegistry(ThreadingHTTPServer):
    """Answers after `delay_s`, and refuses more than `rate` reads a second."""

    def __init__(self, delay_s: float = 0, rate: int = 75) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.delay_s = delay_s
        self.rate = rate
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.subjects: dict[str, list[dict[str, Any]]] = {}
        self.by_id: dict[int, list[dict[str, Any]]] = {}
        self.broken: set[str] = set()
        self.hides_ids = False
        self.schemas_per_page = PAGE
        self.admitted: deque[float] = deque()
        self.throttled = 0
        self.lock = threading.Lock()
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def server_close(self) -> None:
        self.shutdown()
        self.socket.close()

    def add(self, subject: str, schema: str, number: int = 0, **fields: object) -> dict[str, Any]:
        """`number` is its id; by default the next."""
        with self.lock:
            versions = self.subjects.setdefault(subject, [])
            number = number or len(self.by_id) + 1
            version = {
                "subject": subject,
                "version": len(versions) + 1,
                "id": number,
                "guid": str(uuid.uuid4()),
                "schema": schema,
            }
            versions.append(version | fields)
            self.by_id.setdefault(number, []).append(version)
            return versions[-1]

    def admits(self) -> bool:
        now = time.monotonic()
        while self.admitted and self.admitted[0] < now - 1:
            self.admitted.popleft()
        if len(self.admitted) >= self.rate:
            self.throttled += 1
            return False
        self.admitted.append(now)
        return True

    def answer(self, path: list[str], query: dict[str, list[str]]) -> tuple[int, object]:
        found: object = None
        match path:
            case _ if not self.admits():
                return 429, {}
            case ["subjects", subject, *_] if subject in self.broken:
                return 500, {}
            case ["schemas", "ids", *_] if self.hides_ids:
                return 403, {}
            case ["schemas"]:
                latest = [versions[-1] for _, versions in sorted(self.subjects.items()) if versions]
                return 200, latest[int(query["offset"][0]) :][: min(int(query["limit"][0]), self.schemas_per_page)]
            case ["subjects"]:
                return 200, sorted(self.subjects)[int(query.get("offset", ["0"])[0]) :][:PAGE]
            case ["subjects", subject, "versions"]:
                found = [it["version"] for it in self.subjects.get(subject, [])]
            case ["subjects", subject, "versions", number]:
                version = self.subjects[subject][int(number) - 1]
                found = version if "deleted" in query or not version.get("deleted") else None
            case ["schemas", "ids", number, "versions"]:
                found = self.by_id.get(int(number))
        return (200, found) if found else (404, {})


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: DistantRegistry

    def do_GET(self) -> None:
        url = urlsplit(self.path)
        with self.server.lock:
            status, answer = self.server.answer([unquote(it) for it in url.path.split("/")[1:]], parse_qs(url.query))
            body = json.dumps(answer).encode()
        time.sleep(self.server.delay_s)
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_: object) -> None:
        """Logs nothing."""
