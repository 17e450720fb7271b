"""Access control: the rules of users, and which commands they allow (docs/operating/security.md)."""
