"""A standalone server under kills and power cuts."""
