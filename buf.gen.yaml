# Local plugins, built from ops/tools/go.mod, so that generating needs no network.
version: v2
plugins:
  - local: protoc-gen-go
    out: .
    opt: module=github.com/mortise-lock/mortise
  - local: protoc-gen-go-grpc
    out: .
    opt: module=github.com/mortise-lock/mortise
