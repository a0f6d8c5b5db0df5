"""Azure's and Google's stores as processes, by what `tests/clouds` has for them.

tests/py e2e.clouds.clouds az|gs COMMAND...    runs a command beside one, with a container or bucket `conformance`
"""

import base64
import email.utils
import hashlib
import hmac
import os
import pathlib
import signal
import subprocess
import sys
import tempfile
import urllib.error
import urllib.parse
import urllib.request
import xml.etree.ElementTree

from e2e.tiering.s3 import S3
from harness.waiting import wait_until
from harness.ports import free_port
from harness.tools import TESTS


class Store:
    """What both have: a process on loopback that can be made to say nothing, and the environment that its clients need."""

    def __init__(self, root):
        self.root, self.port, self.process = pathlib.Path(root), free_port(), None
        self.root.mkdir(parents=True, exist_ok=True)

    def serve(self, *what):
        log = open(self.root / "store.log", "ab")
        command = [str(TESTS / "clouds"), "run", self.SCHEME, str(self.port), *what]
        self.process = subprocess.Popen(command, stdout=log, stderr=log, env={**os.environ, **self.environment})
        wait_until(lambda: self.answers() or self.process.poll() is not None, "the store answers", 120)
        if self.process.poll() is not None:
            sys.exit(f"the store ended, log: {(self.root / 'store.log').read_text()[-2000:]}")
        return self

    def answers(self):
        try:
            urllib.request.urlopen(f"http://127.0.0.1:{self.port}/", timeout=1)
        except urllib.error.HTTPError:
            return True  # it asks who is there
        except OSError:
            return False
        return True

    def silence(self):
        self.process.send_signal(signal.SIGSTOP)

    def speak(self):
        self.process.send_signal(signal.SIGCONT)

    def stop(self):
        self.process.kill()
        self.process.wait()

    def objects(self):
        """Ledgers' objects, and whatever is left of uploads."""
        return [name for name in self.names() if not name.endswith("/geminga.id")]


class Azure(Store):
    SCHEME, VARIABLE, ACCOUNT = "az", "GEMINGA_TEST_AZURE", "geminga"

    def __init__(self, root, container):
        super().__init__(root)
        self.container, self.key = container, base64.b64encode(os.urandom(32)).decode()
        self.endpoint = f"http://127.0.0.1:{self.port}/{self.ACCOUNT}"
        self.environment = {"AZURE_STORAGE_ACCOUNT_NAME": self.ACCOUNT, "AZURE_STORAGE_ACCOUNT_KEY": self.key}

    def start(self):
        self.serve(str(self.root))
        self.ask("PUT", {"restype": "container"})
        return self

    def ask(self, method, query):
        """A request about the container, signed with the account's key."""
        headers = {"x-ms-date": email.utils.formatdate(usegmt=True), "x-ms-version": "2023-11-03"}
        told = "".join(f"{name}:{value}\n" for name, value in sorted(headers.items()))
        about = f"/{self.ACCOUNT}/{self.ACCOUNT}/{self.container}" + "".join(f"\n{name}:{query[name]}" for name in sorted(query))
        text = method + "\n" * 12 + told + about
        signature = base64.b64encode(hmac.digest(base64.b64decode(self.key), text.encode(), hashlib.sha256)).decode()
        headers["Authorization"] = f"SharedKey {self.ACCOUNT}:{signature}"
        url = f"{self.endpoint}/{self.container}?{urllib.parse.urlencode(query)}"
        with urllib.request.urlopen(urllib.request.Request(url, method=method, headers=headers), timeout=10) as answer:
            return answer.read()

    def names(self):
        listed = self.ask("GET", {"restype": "container", "comp": "list", "include": "uncommittedblobs"})
        return [name.text for name in xml.etree.ElementTree.fromstring(listed).iter("Name")]


class Google(Store):
    SCHEME, VARIABLE = "gs", "GEMINGA_TEST_GOOGLE"

    def __init__(self, root, bucket):
        super().__init__(root)
        self.behind, key = S3(self.root / "behind", bucket), self.root / "account.json"
        self.endpoint = f"http://127.0.0.1:{self.port}"
        # A server that ignored the key must not ask the real metadata service.
        metadata = dict.fromkeys(("GCE_METADATA_HOST", "GCE_METADATA_IP"), f"127.0.0.1:{self.port}")
        self.environment = {"GOOGLE_APPLICATION_CREDENTIALS": str(key), **metadata}

    def start(self):
        subprocess.run([str(TESTS / "clouds"), "key", self.environment["GOOGLE_APPLICATION_CREDENTIALS"]], check=True)
        self.behind.start({"GEMINGA_TEST_S3_OPEN": "1"})
        return self.serve(f"http://127.0.0.1:{self.behind.port}")

    def stop(self):
        super().stop()
        self.behind.stop()

    def names(self):
        return self.behind.files()


KINDS = {"az": Azure, "gs": Google}


def main():
    kind, command = KINDS[sys.argv[1]], sys.argv[2:]
    with tempfile.TemporaryDirectory(prefix="geminga-clouds-") as root:
        store = kind(root, "conformance").start()
        try:
            return subprocess.run(command, env={**os.environ, **store.environment, kind.VARIABLE: store.endpoint}).returncode
        finally:
            store.stop()


if __name__ == "__main__":
    sys.exit(main())
