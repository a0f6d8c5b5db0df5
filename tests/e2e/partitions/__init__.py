"""Brokers that are frozen, or cut off from other nodes."""
