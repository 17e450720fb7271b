"""The rendered Helm chart, and stand-ins for Kubernetes."""
