# Generates the code that encodes the messages of clients, and the frames between gateways and nodes, without
# reflection. Run it from the root.
version: v2
inputs:
  - directory: .
    paths: [internal/proto/mortise/node/v1/node.proto]
    types: [mortise.node.v1.ExchangeRequest, mortise.node.v1.ExchangeResponse]
  - directory: .
    paths: [proto/mortise/lock/v1/lock.proto]
plugins:
  - local: protoc-gen-go-vtproto
    out: .
    opt: [module=github.com/mortise-lock/mortise, features=marshal+unmarshal+size]
