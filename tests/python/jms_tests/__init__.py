"""Runs the JMS program in tests/java-jms."""
