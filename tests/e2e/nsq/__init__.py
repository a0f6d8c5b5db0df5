"""The NSQ protocol."""
