"""Tests the AMQP protocol end to end. The cases are in amqp_tests/; further arguments go to pytest, such as `-k routing`."""

from protocols.runner import main

if __name__ == "__main__":
    main("amqp_tests", __doc__, reference="RabbitMQ")
