"""Tests all protocols on one server. The cases are in mixed_tests/; further arguments go to pytest."""

from protocols.runner import main

if __name__ == "__main__":
    main("mixed_tests", __doc__, reference="no other server")
