"""Operator tools, the console, traces, dashboards and alerts."""
