#!/usr/bin/env bash
# Usage: tools.sh DIRECTORY PROGRAM:PACKAGE... [-- PROGRAM:DEBIAN_PACKAGE...]
# Prints a PATH with the given programs. It installs missing ones from conda-forge into the directory if micromamba is
# available, and otherwise lists them and fails. It only lists Debian packages, because some would start a service.
set -euo pipefail
prefix=$1
PATH=$PATH:$prefix/bin
shift

packages=() debian=() list=packages
for pair in "$@"; do
  if [ "$pair" = -- ]; then
    list=debian
  elif ! command -v "${pair%:*}" >/dev/null; then
    if [ $list = packages ]; then packages+=("${pair#*:}"); else debian+=("${pair#*:}"); fi
  fi
done
if ((${#debian[@]})); then
  echo "install these Debian packages, or their equivalents: ${debian[*]}" >&2
  exit 1
fi
if ((${#packages[@]})); then
  if ! command -v micromamba >/dev/null; then
    echo "install these conda-forge packages, or put their programs on PATH: ${packages[*]}" >&2
    exit 1
  fi
  [[ -d $prefix/conda-meta ]] && verb=install || verb=create
  micromamba "$verb" -y -q -p "$prefix" -c conda-forge "${packages[@]}" >&2
fi

echo "$PATH"
