#!/bin/sh
# Creates and removes the Python environments of meshd. The Makefile runs it from the root of a
# checkout, and it works in any POSIX shell.
#
#   install.sh editable VENV LOCK  adds this checkout, and the packages that LOCK pins, to VENV
#   install.sh install PREFIX PARTS
#                                  meshd and meshsim in PREFIX/bin, in an environment of their own;
#                                  PARTS is "all", "node" or "node runtimes"
#   install.sh uninstall PREFIX    removes what `install` created
#
# The variable PYTHON selects the interpreter. By default `find_python` chooses one.
set -e

export UV_SYSTEM_CERTS=1 PIP_DISABLE_PIP_VERSION_CHECK=1
export UV_BUILD_CONSTRAINT=requirements.lock # pins the build backend, which install.lock lacks
version=$(cat .python-version)
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
trap 'exit 130' INT TERM

fail() {
  echo "meshd: $*" >&2
  exit 1
}

# is_suitable PYTHON MODULE: succeeds if that Python has the version that meshd needs, and the module.
is_suitable() {
  "$1" -c "import sys, $2; sys.exit('%d.%d' % sys.version_info[:2] != '$version')" 2>/dev/null
}

# add_uv ENV: installs the version of uv that requirements.lock pins.
add_uv() {
  awk '/^uv==/ {on = 1} on {print} on && !/\\$/ {exit}' requirements.lock >"$scratch/uv.lock"
  "$1/bin/python" -m pip install --quiet --no-deps --require-hashes -r "$scratch/uv.lock"
}

# add ARGUMENT...: installs packages into $env with uv, or with pip if uv fails.
add() {
  "$env/bin/uv" pip install --quiet --no-config --python "$env/bin/python" --no-deps "$@" && return
  echo 'uv failed; trying pip instead, which takes minutes' >&2
  "$env/bin/python" -m pip install --quiet --no-deps "$@" ||
    fail 'the installation failed; docs/install.md lists the systems that are known to work'
}

# Has uv download Python, and sets $python to it. If that fails, $obstacle gives the reason.
fetch_python() {
  if ! uv=$(command -v uv); then
    obstacle='install uv, or python3 with its venv module (Debian, Ubuntu: python3-venv)'
    python3 -m venv "$scratch/uv" >/dev/null 2>&1 && add_uv "$scratch/uv" || return
    uv=$scratch/uv/bin/uv
  fi
  obstacle="uv cannot fetch Python $version; install it, and add PYTHON=/its/path to this command"
  UV_PYTHON_INSTALL_BIN=0 "$uv" python install "$version" &&
    python=$("$uv" python find --no-project --system --python-preference only-managed "$version")
}

# Sets $python to a suitable interpreter.
find_python() {
  python=$PYTHON
  [ -z "$python" ] || return 0
  for python in "python$version" python3; do
    if is_suitable "$python" ensurepip; then return; fi
  done
  echo "meshd needs Python $version with its venv module, and found" \
    "$(python3 --version 2>/dev/null || echo none): taking $version through uv"
  fetch_python || fail "$obstacle"
}

# make_environment LOCK [editable]: creates $env unless it is usable, and installs what LOCK pins.
make_environment() {
  [ -z "$PYTHON" ] || is_suitable "$PYTHON" ensurepip ||
    fail "PYTHON=$PYTHON is not a Python $version with its venv module"
  if [ -n "$PYTHON" ] || ! is_suitable "$env/bin/python" pip; then
    find_python
    echo "Making $env with $("$python" --version)"
    python=$("$python" -c 'import sys; print(sys._base_executable)')
    [ ! -f "$env/pyvenv.cfg" ] || rm -rf "$env"
    # The installation leaves a core idle, so the first command need not compile the checkout.
    [ "$2" != editable ] || "$python" -m compileall -qq meshd protocols &
    "$python" -m venv "$env"
  fi
  echo "Installing what $1 pins"
  add_uv "$env"
  add --require-hashes -r "$1"
  # Release 0.1.0 was a distribution called meshd, with the same files as meshd-orbit.
  "$env/bin/uv" pip uninstall --quiet --python "$env/bin/python" meshd meshd-orbit
}

# locate PREFIX: sets the absolute $prefix and the $env below it.
locate() {
  case $1 in
  /*) prefix=$1 ;;
  \~ | \~/*) prefix=$HOME${1#?} ;; # not every shell expands the tilde in PREFIX=~/there
  *) prefix=$PWD/$1 ;;
  esac
  env=$prefix/lib/meshd
}

# is_same_file A B: succeeds if both paths exist and lead to one file.
is_same_file() {
  # shellcheck disable=SC3013 # -ef is in POSIX since 2024, and in dash, bash and zsh for long
  [ "$1" -ef "$2" ]
}

editable() {
  env=$1
  make_environment "$2" editable
  # This writes the bytecode of the packages that the demo imports.
  "$env/bin/python" -c 'import meshd.demo.constellation' >/dev/null 2>&1 &
  add -e .
  wait
}

# Removes from $env what no node uses: pip, since uv stands in, tests, headers and parts of packages.
trim() (
  "$env/bin/uv" pip uninstall --quiet --python "$env/bin/python" pip setuptools
  cd "$env"/lib/python*/site-packages
  find Crypto llvmlite netaddr numba numpy scipy skyfield trio \( -name tests -o -name _tests \
    -o -name SelfTest -o -name '*.pyi' -o -name '*.pxd' -o -name '*.[ach]' \) -prune -exec rm -r {} +
  for part in cluster fftpack interpolate io ndimage odr signal stats; do rm -rf "scipy/$part"; done
  rm -rf numba/cuda numpy/distutils examples netaddr/eui/*.txt netaddr/eui/*.idx
)

# Compiles the kernels. Of the bytecode, it writes only that of the modules that a daemon imports.
compile_for_node() {
  PYTHONDONTWRITEBYTECODE=1 "$env/bin/python" -P -m meshd.host.adapters.compiler
  PYTHONDONTWRITEBYTECODE='' "$env/bin/python" -P -c '
import meshd.host.adapters.libp2p.slim_import as slim; slim.import_libp2p()
import meshd.daemon.up, meshd.queries.warm_up as warm_up; warm_up.load_compiled()'
}

install() {
  parts=${2:-all}
  case $parts in
  all) lock=install.lock ;;
  node | 'node runtimes') lock=node.lock ;;
  *) fail "PARTS must be all, node or 'node runtimes', not '$parts'" ;;
  esac
  locate "$1"
  if ! mkdir -p "$prefix/bin" "$env" || [ ! -w "$prefix/bin" ] || [ ! -w "$env" ]; then
    fail "cannot write to $prefix; name a folder of yours: make install PREFIX=..."
  fi
  # An upgrade keeps the packages that the user has added. A change of the parts starts anew.
  if is_suitable "$env/bin/python" ensurepip; then
    is_suitable "$env/bin/python" pip || "$env/bin/python" -m ensurepip >/dev/null # see `trim`
    [ "$(cat "$env/parts" 2>/dev/null || echo all)" = "$parts" ] || PYTHON=${PYTHON:-$env/bin/python}
  fi
  [ "$parts" = all ] || export UV_NO_CACHE=1 # the cache would hold every package once more
  make_environment "$lock"
  echo "$parts" >"$env/parts"
  [ "$parts" != 'node runtimes' ] || add --require-hashes -r runtimes.lock
  if [ "$parts" = all ]; then
    export UV_COMPILE_BYTECODE=1
    add .
    "$env/bin/python" -P -m meshd.host.adapters.compiler
  else
    add .
    trim
    compile_for_node
  fi
  for command in meshd meshsim; do
    ln -sf "$env/bin/$command" "$prefix/bin/$command"
  done
  [ "$parts" = all ] && first='meshd demo --open' || first='meshd up'
  echo "Installed meshd and meshsim in $prefix/bin. Try: $first"
  is_same_file "$(command -v meshd)" "$prefix/bin/meshd" ||
    echo "First put them on your PATH: export PATH=\"$prefix/bin:\$PATH\""
}

uninstall() {
  locate "$1"
  [ -f "$env/pyvenv.cfg" ] || fail "nothing to remove: meshd is not installed in $prefix"
  for command in meshd meshsim; do
    if is_same_file "$prefix/bin/$command" "$env/bin/$command"; then rm "$prefix/bin/$command"; fi
  done
  rm -rf "$env"
  echo "Removed meshd and meshsim from $prefix"
}

case $1 in
editable) editable "$2" "$3" ;;
install) install "$2" "$3" ;;
uninstall) uninstall "$2" ;;
*) fail 'usage: install.sh editable VENV LOCK | install PREFIX PARTS | uninstall PREFIX' ;;
esac
