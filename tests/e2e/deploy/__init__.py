"""The systemd units, the Compose file and the Helm chart, run as local processes."""
