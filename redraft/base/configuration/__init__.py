"""Declares the settings and reads them from flags, environment variables and files.

Start with `settings`, then read `config_loader` for the sources and `config` for validation.
"""
