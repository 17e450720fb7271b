"""`redraft pod`: the only part of redraft that knows Kubernetes.  Start with the rules in `life.py`."""
