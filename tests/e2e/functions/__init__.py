"""Pulsar's function worker with the launcher of deploy/functions."""
