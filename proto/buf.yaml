# Lint and breaking-change rules of the wire contracts.
version: v2
lint:
  use:
    - STANDARD
breaking:
  use:
    - WIRE_JSON
