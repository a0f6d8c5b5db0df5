"""Checks that a build opens the data of earlier releases and keeps their interface."""
