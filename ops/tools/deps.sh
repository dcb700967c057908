#!/usr/bin/env bash
# Usage: deps.sh check|lint|all|bench|site
# Installs the missing Debian packages for `make check`, `make lint`, all tests, `make bench` or `make site`. Without root or
# apt-get it only lists them, which is an error with CI=true. The tests start their own servers, so no system service is left
# running.
set -euo pipefail
PATH=$PATH:/usr/sbin:/sbin
missing=

# need PROGRAM PACKAGE...
need() {
	command -v "$1" >/dev/null || missing+=" ${*:2}"
}

need_postgres() {
	compgen -G '/usr/lib/postgresql/*/bin/postgres' >/dev/null || need postgres postgresql
}

# need_runtime NAME VERSION COMMAND... requires that the first version number which COMMAND prints is at least VERSION.
# Debian's packages of these runtimes are too old, so it installs nothing.
need_runtime() {
	if [[ $("${@:3}" 2>/dev/null) =~ [0-9]+(\.[0-9]+)* ]] && printf '%s\n' "$2" "${BASH_REMATCH[0]}" | sort -C -V; then
		return
	fi
	echo "install $1 $2 or newer to enable the tests that need it" >&2
	if [ "${CI:-}" = true ]; then exit 1; fi
}

need_for_check() {
	need gcc gcc libc6-dev # for the race detector
	need curl curl         # for the commands in the documents
	need_postgres          # the SDKs' fencing helpers are tested with both databases
	need mariadbd mariadb-server-core
	need redis-server redis-server # for the fast tier; it also acts as Sentinel
	need_for_lint
}

need_for_lint() {
	need git git # lists the files
	command -v micromamba >/dev/null || need shellcheck shellcheck
	need_for_sdks
}

need_for_sdks() {
	need_runtime Python 3.15 python3 --version
	need_runtime Node.js 26 node --version
	need_runtime Java 25 javac --version
	need_runtime Maven 3.10 mvn --batch-mode --version
}

# For docs/use/any-language.md. Debian has no .NET, so the Makefile installs it.
need_for_languages() {
	ruby -e 'require "typhoeus"; require "grpc"' 2>/dev/null || missing+=" ruby ruby-typhoeus ruby-grpc"
	php -r 'require "GuzzleHttp/autoload.php"; mb_strlen("");' >/dev/null 2>&1 ||
		missing+=" php-cli php-mbstring php-guzzlehttp-guzzle"
	need grpc_ruby_plugin protobuf-compiler-grpc
}

case $1 in
check)
	need_for_check
	;;
lint)
	need_for_lint
	;;
all)
	need_for_check
	need ip iproute2
	need tc iproute2
	need mkfs.ext4 e2fsprogs
	need prometheus prometheus # for the dashboard and the alerts
	need promtool prometheus
	need "${CHROMIUM:-chromium}" chromium # for the web console
	need pk12util libnss3-tools           # for its sign-in with a client certificate
	need openssl openssl                  # for the same
	need spin spin                        # for the protocol model
	need nginx nginx                      # for docs/operate/proxies.md
	need haproxy haproxy
	need_for_languages
	;;
bench)
	need_postgres
	need redis-server redis-server
	need_for_sdks
	[ -f "${ZOOKEEPER_JAR:-/usr/share/java/zookeeper.jar}" ] || missing+=" libzookeeper-java"
	;;
site)
	need_for_sdks
	need "${CHROMIUM:-chromium}" chromium # for the diagrams and the check of the layout
	;;
*)
	echo "usage: $0 check|lint|all|bench|site" >&2
	exit 2
	;;
esac

if [ -z "$missing" ]; then exit 0; fi
if [ "$(id -u)" != 0 ] || ! command -v apt-get >/dev/null; then
	echo "install these Debian packages, or their equivalents, to enable the tests that need them:$missing" >&2
	if [ "${CI:-}" = true ]; then exit 1; fi
	exit 0
fi

export DEBIAN_FRONTEND=noninteractive
apt-get update -q
if [[ $missing = *postgresql* ]]; then
	apt-get install -q -y --no-install-recommends postgresql-common
	sed -i -E 's/^#? *create_main_cluster.*/create_main_cluster = false/' /etc/postgresql-common/createcluster.conf
fi
apt-get install -q -y --no-install-recommends $missing
for service in redis-server prometheus nginx haproxy; do
	if [[ $missing = *$service* ]]; then
		invoke-rc.d $service stop
		update-rc.d $service disable
	fi
done
