"""Where and when jobs run on a workspace, and how their batches are committed."""
