"""Access control: who may log in (start with `logins`), and CLIENT PAUSE."""
