"""The cases of mqtt_protocol.py."""
