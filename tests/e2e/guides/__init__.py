"""The code in the README and the guides."""
