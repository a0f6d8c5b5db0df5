"""The benchmark behind `tests/bench`. docs/internals/benchmarks.md describes the method.

To add a workload, write a function in `workloads`, and list it with its targets in `catalog`.
"""
