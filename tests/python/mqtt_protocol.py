"""Tests the MQTT protocol end to end. The cases are in mqtt_tests/; further arguments go to pytest, such as `-k retained`."""

from protocols.runner import main

if __name__ == "__main__":
    main("mqtt_tests", __doc__, reference="Mosquitto")
