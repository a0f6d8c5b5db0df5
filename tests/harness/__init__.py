"""The servers, tools and pytest plugin that all Python tests and benchmarks share. tests/README.md has a map."""
