"""Reports key changes to other nodes (`change_feed`), and chooses the keys to evict (`eviction`)."""
