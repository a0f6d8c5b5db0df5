"""Tests the Kafka protocol end to end. The cases are in kafka_tests/; further arguments go to pytest, such as `-k streams`."""

from protocols.runner import main

if __name__ == "__main__":
    main("kafka_tests", __doc__, reference="Apache Kafka")
