#!/usr/bin/env bash
# Usage: tools.sh DIRECTORY [PROGRAM:PACKAGE...]
# Prints a PATH with the given programs, by default those of `make deploy-check`. It installs missing ones from
# conda-forge into the directory if micromamba is available, and otherwise lists them and fails.
set -euo pipefail
prefix=$1
PATH=$PATH:$prefix/bin
shift
debian=()
if (($# == 0)); then
  set -- helm:kubernetes-helm docker-compose:docker-compose kubectl:kubernetes-client etcd:etcd \
    kube-apiserver:kubernetes-server
  debian=(systemd-analyze:systemd promtool:prometheus ip:iproute2 unshare:util-linux)
fi

packages=()
for pair in "$@"; do
  command -v "${pair%:*}" >/dev/null || packages+=("${pair#*:}")
done
if ((${#packages[@]})); then
  if ! command -v micromamba >/dev/null; then
    echo "install these conda-forge packages, or put their programs on PATH: ${packages[*]}" >&2
    exit 1
  fi
  [[ -d $prefix/conda-meta ]] && verb=install || verb=create
  micromamba "$verb" -y -q -p "$prefix" -c conda-forge "${packages[@]}" >&2
fi

for pair in "${debian[@]}"; do
  if ! command -v "${pair%:*}" >/dev/null; then
    echo "${pair%:*} is missing: install the Debian package ${pair#*:}" >&2
    exit 1
  fi
done
echo "$PATH"
