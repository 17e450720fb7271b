apiVersion: v2
name: redraft
description: "A Redis-protocol server that does not lose data: sharded, replicated with Raft, linearizable."
type: application
version: 0.10.0
appVersion: "0.10.0"
kubeVersion: ">=1.27.0-0"
keywords: [redis, raft, database]
