"""Metrics, health checks and the live view.  Start with `http_port`.

This package reads the node and the front end, and changes neither.
"""
