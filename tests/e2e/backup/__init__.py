"""`geminga backup` and `geminga restore`."""
