"""Transactions with the Java client and Flink."""
