"""End-to-end tests, one package for each feature."""
