"""The parts that the tests of the protocols other than Pulsar's share."""
