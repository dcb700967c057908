# Generates the code that encodes the frames between gateways and nodes without reflection. Run it from the root.
# vtprotobuf accepts invalid UTF-8, so it must not cover a message that a client sends.
version: v2
inputs:
  - directory: .
    paths: [internal/proto/mortise/node/v1/node.proto]
    types: [mortise.node.v1.ExchangeRequest, mortise.node.v1.ExchangeResponse]
plugins:
  - local: protoc-gen-go-vtproto
    out: .
    opt: [module=github.com/mortise-lock/mortise, features=marshal+unmarshal+size]
