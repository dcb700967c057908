#!/usr/bin/env bash
# Usage: stage.sh DIR BINARY LICENCE...
# Writes to DIR the files that the last stage of the Dockerfile copies. The first stage and `make release` both run it.
set -euo pipefail
install -D "$2" "$1/image/usr/local/bin/mortise"
install -D -m 0644 -t "$1/image/usr/share/doc/mortise" "${@:3}"
# The CAs verify OIDC issuers and Redis servers.
install -D -m 0644 -t "$1/image/etc/ssl/certs" /etc/ssl/certs/ca-certificates.crt
# A new named volume inherits the owner of its directory.
install -d "$1/volume/mortise" "$1/volume/mortise-state"
