"""Client programs that the tests drive."""
