"""Scripted and generated requests, which are compared with real servers and with earlier releases."""
