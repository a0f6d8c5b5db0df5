"""The MQTT protocol."""
