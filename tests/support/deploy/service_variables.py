"""The environment that Kubernetes gives a container."""

from __future__ import annotations


def variables_of_service(name: str) -> dict[str, str]:
    """What the kubelet sets for a Service with one named port."""
    port = f"{name}_PORT_6379_TCP"
    return {
        f"{name}_SERVICE_HOST": "10.96.0.7",
        f"{name}_SERVICE_PORT": "6379",
        f"{name}_SERVICE_PORT_REDIS_TLS": "6379",
        f"{name}_PORT": "tcp://10.96.0.7:6379",
        port: "tcp://10.96.0.7:6379",
        f"{port}_PROTO": "tcp",
        f"{port}_PORT": "6379",
        f"{port}_ADDR": "10.96.0.7",
    }
