#!/usr/bin/env bash
# Usage: tools.sh release|release-test|publish|deploy|kube [COMMAND...]
# Provides a set of programs, and runs the command with them on its PATH. It installs missing ones from conda-forge into
# .cache/deploy if micromamba is available, and otherwise lists them and fails. It only lists Debian packages, because some
# would start a service.
set -euo pipefail
prefix=$PWD/.cache/deploy
PATH=$prefix/bin:$PATH:/usr/sbin:/usr/lib/cni # Debian installs the network plugins in /usr/lib/cni

# missing PROGRAM:PACKAGE... prints the packages of the programs that are not installed. If micromamba can install a
# package with a pinned version, the machine's own program does not count, because it may have another version.
missing() {
  for pair in "$@"; do
    local program=${pair%:*}
    if [[ $pair = *=* ]] && command -v micromamba >/dev/null; then program=$prefix/bin/$program; fi
    command -v "$program" >/dev/null || echo "${pair#*:}"
  done
}

helm=helm:kubernetes-helm=4.2 uv=uv:uv=0.12 crane=crane:crane=0.21

case $1 in
release)
  packages=($(missing "$helm" "$uv" syft:syft=1.44))
  debian=($(missing buildah:buildah))
  ;;
release-test)
  packages=($(missing "$helm" "$uv" "$crane" jq:jq))
  debian=($(missing docker-registry:docker-registry nginx:nginx curl:curl))
  ;;
publish)
  packages=($(missing "$helm" "$uv" "$crane" jq:jq cosign:cosign=3.0))
  debian=()
  ;;
deploy)
  packages=($(missing "$helm" docker-compose:docker-compose etcd:etcd kubectl:kubernetes-client \
    kube-apiserver:kubernetes-server=1.34))
  debian=($(missing systemd-analyze:systemd promtool:prometheus ip:iproute2 unshare:util-linux))
  ;;
kube)
  packages=($(missing "$helm" etcd:etcd kubectl:kubernetes-client kube-apiserver:kubernetes-server=1.34 \
    kubelet:kubernetes-node=1.34 coredns:coredns))
  debian=($(missing containerd:containerd runc:runc host-local:containernetworking-plugins iptables:iptables \
    conntrack:conntrack busybox:busybox-static openssl:openssl ip:iproute2 unshare:util-linux))
  ;;
esac
shift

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

exec "$@"
