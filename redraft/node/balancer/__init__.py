"""Decides where replicas, leaders and slots should be."""
