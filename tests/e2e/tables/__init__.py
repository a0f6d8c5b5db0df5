"""Topics as Iceberg tables, read by PyIceberg, DuckDB and Spark."""
