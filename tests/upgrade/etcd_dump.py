"""Saves and restores the keys of an etcd as JSON, which does not depend on etcd's version or addresses."""

import base64

from harness.rest import call

ALL_KEYS = {"key": "AA==", "range_end": "AA=="}
FILLER = base64.b64encode(b"upgrade-test-filler").decode()


def dump(url):
    """Returns the keys and values in base64. Keys with a lease are left out: they expire while a cluster is down."""
    answer = call(url, "POST", "/v3/kv/range", ALL_KEYS)
    keys = [
        {"key": item["key"], "value": item.get("value", ""), "revision": int(item["mod_revision"])}
        for item in answer["kvs"]
        if "lease" not in item
    ]
    return {"revision": int(answer["header"]["revision"]), "keys": keys}


def restore(url, saved):
    """Fills an empty etcd. Each key gets its original modification revision, so the revision does not go backwards."""
    for revision in range(2, saved["revision"] + 1):
        puts = [{"key": item["key"], "value": item["value"]} for item in saved["keys"] if item["revision"] == revision]
        answer = call(url, "POST", "/v3/kv/txn", {"success": [{"request_put": put} for put in puts or [{"key": FILLER}]]})
        assert int(answer["header"]["revision"]) == revision, "etcd was not empty"
    call(url, "POST", "/v3/kv/deleterange", {"key": FILLER})
