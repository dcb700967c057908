# The settings that the nodes share. compose.yaml adds their names and advertised addresses.
insecure: true
# This key is public. Without TLS a secret one would protect nothing.
cluster_key: 6d6f727469736520636f6d706f7365206576616c756174696f6e206f6e6c7921
listen: 0.0.0.0:7422
gossip:
  listen: 0.0.0.0:7423
  join: [n1:7423, n2:7423, n3:7423]
gateway:
  grpc: 0.0.0.0:7420
  http: 0.0.0.0:7421
metrics_listen: 0.0.0.0:7424
