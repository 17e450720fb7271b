"""Tests with unmodified applications and clients.  They run only when their files are named."""
