"""Reads of several groups that show one instant, and normally take no locks."""
