# The variables and functions of the tests' scripts. The caller sets REPOSITORY, ARCH and BINARY.
set -euo pipefail
trap 'echo "failed: $BASH_COMMAND" >&2' ERR
DIST=$REPOSITORY/dist TESTDATA=$REPOSITORY/ops/test/release/testdata VERSION=$(<"$REPOSITORY/VERSION")

publish() { "$REPOSITORY/ops/deploy/release/publish.sh" "$@"; }

# copy_release PATH... copies parts of dist into the current directory, where a script may change and publish them.
copy_release() {
  cp "$REPOSITORY/VERSION" .
  mkdir -p dist
  cp -R "${@/#/$DIST/}" dist
}

# fails COMMAND... ends the script if the command succeeds. `set -e` ignores a command that begins with `!`.
fails() {
  if "$@"; then
    echo "unexpected success: $*" >&2
    exit 1
  fi
}

# example LANGUAGE prints the commands of the README for sh, and otherwise that program of the quick start.
example() {
  local document=docs/quickstart.md
  if [ "$1" = sh ]; then document=README.md; fi
  sed -n '/^```'"$1"'$/,/^```$/{//!p}' "$REPOSITORY/$document"
}

# chart_images CHART prints the images that a chart runs by default.
chart_images() { helm template "$1" | sed -n 's/^ *image: //p' | tr -d '"' | sort -u; }

# hide_go_and_server leaves the installed packages as the only source of a server. A directory of PATH that contains
# either program is replaced by links to its other programs, because it may be /usr/bin.
hide_go_and_server() {
  local dir dirs links path=
  IFS=: read -ra dirs <<<"$PATH"
  for dir in "${dirs[@]}"; do
    if [ -e "$dir/go" ] || [ -e "$dir/mortise" ]; then
      links=$(mktemp -d "$PWD/../path.XXXX")
      ln -s "$dir"/* "$links"
      rm -f "$links"/{go,mortise}
      dir=$links
    fi
    path+=:$dir
  done
  PATH=${path#:}
  unset MORTISE_BIN
  fails command -v go mortise
}
