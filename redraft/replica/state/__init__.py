"""Executes requests on a group's keyspace, including the steps of transactions and slot migrations.

Start with `execute`.  `slot_guard` rejects requests for slots that have moved and keys that are locked, and
`group_transactions` is a group's side of a cross-group transaction.
"""
