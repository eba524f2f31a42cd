apiVersion: v2
name: fastpaca
description: The conversation store for LLM applications, as one node or a cluster
version: 0.1.0
kubeVersion: ">=1.30.0-0"
