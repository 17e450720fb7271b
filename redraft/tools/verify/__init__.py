"""`redraft verify`: puts a load on real servers, and checks their answers (docs/operating/verify.md)."""
