"""Mutations: deliberate bugs that prove that the simulator detects violations of each rule.

Start with `registry.py`.  `catalog.py` pairs each mutation with a scenario and a checker.
"""
