"""Private views of the cluster's keys, on which scripts and commands that combine keys run."""
