"""Metrics, health checks and the live view.  It reads the node and the front end, and changes neither."""
