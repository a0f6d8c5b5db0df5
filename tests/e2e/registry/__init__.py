"""The Schema Registry API, with the serializers of confluent-kafka."""
