"""Makes servers keep everything in an object store."""

import hashlib
import os
from pathlib import Path

# If set, every server and cluster of a run uses this store.
OBJECT_STORE = os.environ.get("GEMINGA_TEST_OBJECT_STORE", "")


def object_class(role: str, directory: str | Path, store: str = OBJECT_STORE) -> dict[str, str]:
    """The variables of a `broker` or `standalone`. `store` is ENDPOINT/BUCKET, and each directory has its own prefix there."""
    if not store:
        return {}
    (endpoint, bucket), prefix = store.rsplit("/", 1), hashlib.sha256(str(directory).encode()).hexdigest()[:16]
    service = "BROKER_SERVICE" if role == "broker" else "STANDALONE_BROKER"
    return {
        f"GEMINGA_{role.upper()}_OFFLOAD_URL": f"s3://{bucket}/{prefix}",
        f"GEMINGA_{role.upper()}_OFFLOAD_ENDPOINT": endpoint,
        f"GEMINGA_{service}_STORAGE_CLASS": "object",
    }
