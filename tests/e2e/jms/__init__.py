"""Runs the JMS program in tests/clients/java-jms."""
