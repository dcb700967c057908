#!/bin/sh
# Usage: run.sh install DIR
#        run.sh DIR mortise|mortise-asyncio|etcd HOST:PORT,...
set -eu
here=$(cd "$(dirname "$0")" && pwd)

if [ "$1" = install ]; then
  venv=$2/venv
  if ! cmp -s "$here/requirements.txt" "$venv/requirements.txt"; then
    python3 -m venv --clear "$venv"
    "$venv/bin/pip" install -q --disable-pip-version-check -r "$here/requirements.txt"
    cp "$here/requirements.txt" "$venv"
  fi
  exit
fi

# The SDK needs no build, so it runs from the checkout.
export PYTHONPATH="$here/../../../../sdk/python/src"
exec "$1/venv/bin/python" -B "$here/load.py" "$2" "$3"
