"""Other projects' own tests."""
