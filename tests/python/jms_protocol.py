"""Tests JMS end to end. The cases are in tests/java-jms and jms_tests/; further arguments go to pytest, such as `-k browser`."""

from protocols.runner import main

if __name__ == "__main__":
    main("jms_tests", __doc__, reference="Apache Pulsar")
