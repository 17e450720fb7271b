"""Lua as Redis offers it to scripts and functions; knows neither keys nor the cluster."""
