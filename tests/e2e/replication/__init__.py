"""Geo-replication. Each test starts its own servers."""
