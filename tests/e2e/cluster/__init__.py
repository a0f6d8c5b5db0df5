"""A cluster under faults, and behind one address."""
