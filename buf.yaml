# Lint and breaking-change rules of the wire contracts.
version: v2
modules:
  - path: proto # the client API
  - path: internal/proto # the protocols of servers and the CLI
lint:
  use:
    - STANDARD
breaking:
  use:
    - WIRE_JSON
    - ENUM_VALUE_NO_DELETE
    - FIELD_NO_DELETE
    - RPC_NO_DELETE
    - PACKAGE_SERVICE_NO_DELETE
