"""The parts that the tests of the Kafka, MQTT and AMQP protocols share."""
