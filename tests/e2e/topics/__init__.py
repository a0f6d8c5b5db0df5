"""Deduplication, compaction, delayed delivery, dead letters and filters."""
