"""Addresses, settings, limits and errors that every layer uses.

This package imports no other package of the project.  Start with `configuration.settings` for what an
operator can change, and `limits` for what is fixed.
"""
