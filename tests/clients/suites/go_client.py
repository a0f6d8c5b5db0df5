"""Runs the official Go client's own tests against a standalone server. Needs Go.

By default it runs the tests in go_client.tests.txt, which must all pass. With --admin it runs all tests of the
`pulsaradmin` package instead, of which 70 must pass. With --transactions it runs the 11 transaction tests.
"""

import functools
import json
import os
import shutil
import subprocess
import urllib.request
from pathlib import Path

from harness.tools import CACHE

from .support import HERE, Server, Suite, argument_parser, read_list, run_suite

MODULE, VERSION = "github.com/apache/pulsar-client-go", "v0.19.0"
SOURCE = CACHE / f"pulsar-client-go-{VERSION}"
TOKENS = SOURCE / "integration-tests/tokens"
ADMIN_TESTS_REQUIRED = 70
TRANSACTION_TESTS = 11
# The equivalent of the client's integration-tests/conf/standalone.conf, without TLS. Geminga accepts offload policies only if it
# has an object store.
CONFIG = f"""
[standalone.broker]
max_message_size = "1MiB"
key_shared_consistent_hashing = false

[standalone.offload]
url = "file://{{root}}"

[standalone.auth]
token_secret_key_file = "{TOKENS}/secret.key"
anonymous_role = "anonymous"
super_users = ["localhost", "superUser", "admin"]
"""
# The transaction tests log in with a certificate, and read the transactions' metadata without credentials.
CERTS = SOURCE / "integration-tests/certs"
TRANSACTIONS_CONFIG = f"""
[standalone]
pulsar_tls_port = 6651
https_port = 8443
advertised_host = "localhost"
tls = {{ cert_file = "{CERTS}/broker-cert.pem", key_file = "{CERTS}/broker-key.pem", ca_file = "{CERTS}/cacert.pem" }}
{CONFIG.replace('"superUser"', '"anonymous"')}
"""
# The equivalent of the client's scripts/pulsar-test-service-start.sh.
SETUP = [
    ("POST", "tenants/public", {"adminRoles": ["anonymous"], "allowedClusters": ["standalone"]}),
    ("POST", "namespaces/public/default/permissions/anonymous", ["produce", "consume"]),
    ("PUT", "tenants/private", {"adminRoles": [], "allowedClusters": ["standalone"]}),
    ("PUT", "namespaces/private/auth", {}),
    ("POST", "namespaces/private/auth/permissions/token-principal", ["produce", "consume"]),
]


def build(package: str) -> Path:
    """Fetches the module and builds the test binary of one package, once."""
    binary = SOURCE / package / "package.test"
    if not SOURCE.exists():
        CACHE.mkdir(parents=True, exist_ok=True)
        found = subprocess.check_output(["go", "mod", "download", "-json", f"{MODULE}@{VERSION}"], cwd=CACHE)
        # The tests read files of the module by relative paths, and the module cache is read-only.
        partial = Path(f"{SOURCE}.partial")
        shutil.rmtree(partial, ignore_errors=True)
        shutil.copytree(json.loads(found)["Dir"], partial)
        subprocess.run(["chmod", "-R", "u+w", partial], check=True)
        partial.rename(SOURCE)
    if not binary.exists():
        command = ["go", "test", "-c", "-vet=off", "-o", binary, f"./{package}"]
        subprocess.run(command, cwd=SOURCE, env=os.environ | {"CGO_ENABLED": "0"}, check=True)
    return binary


def prepare(server: Server) -> None:
    token = (TOKENS / "admin-token").read_text().strip()
    headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}
    for method, path, body in SETUP:
        request = urllib.request.Request(f"{server.http}/admin/v2/{path}", json.dumps(body).encode(), headers, method=method)
        urllib.request.urlopen(request, timeout=30).close()


def command(binary: Path, timeout: float, test: str) -> list[str]:
    # Go's own timeout comes first, because it prints where the test hangs.
    words = [str(binary), "-test.v", f"-test.timeout={timeout * 0.95}s", f"-test.run=^{test}$"]
    if test == "TestAutoCloseIdleConnection":
        # It connects just when the client's own cleaner runs, which then closes a connection that is still being opened.
        return ["sh", "-c", '"$@" || "$@"', "sh", *words]
    # With several threads, the client may send a second seek before it subscribes again. Pulsar refuses that too.
    return [*words, "-test.cpu=1"] if test == "TestReaderWithSeekByID" else words


def passed(test: str, output: str) -> bool:
    return f"--- PASS: {test} (" in output


def main() -> None:
    parser = argument_parser(__doc__, shards=4)
    group = parser.add_mutually_exclusive_group()
    group.add_argument("--transactions", action="store_true", help="run the transaction tests, over TLS")
    group.add_argument("--admin", action="store_true", help="run the pulsaradmin tests, in order and on one server")
    args = parser.parse_args()
    binary = build("pulsaradmin/pkg/admin" if args.admin else "pulsar")
    suite = Suite(binary.parent, CONFIG, functools.partial(command, binary, args.timeout), passed, prepare)
    if args.admin:
        # These tests share the namespace public/default, and some depend on the state that earlier ones leave.
        args.shards = 1
        tests = subprocess.check_output([binary, "-test.list=^Test"], cwd=binary.parent, text=True).split()
        run_suite("go-pulsaradmin", suite, tests, args, ADMIN_TESTS_REQUIRED)
    elif args.transactions:
        suite.config = TRANSACTIONS_CONFIG
        tests = subprocess.check_output([binary, "-test.list=^TestTxn_"], cwd=binary.parent, text=True).split()
        run_suite("go-transactions", suite, tests, args, TRANSACTION_TESTS)
    else:
        run_suite("go-client", suite, read_list(HERE / "go_client.tests.txt"), args)


if __name__ == "__main__":
    main()
