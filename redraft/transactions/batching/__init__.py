"""The queues in which requests gather, and what decides who shares a batch."""
