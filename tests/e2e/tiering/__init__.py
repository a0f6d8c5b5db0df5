"""Offloading to a directory and to S3."""
