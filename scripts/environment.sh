#!/bin/sh
# Manages the Makefile's virtual environment. This is a shell script because the machine may have no usable Python.
#
#   environment.sh ensure DIRECTORY [PYTHON]    keep the environment if it works, and otherwise create it, with pip
#   environment.sh remove DIRECTORY
#
# The argument PYTHON is binding. $PYTHON, which other tools use too, is only the first choice for a new environment.
set -eu

action=$1 venv=${2:?} required=${3:-}

fail() {
    printf '%s\n' "$@" >&2
    exit 1
}

is_supported() { # command; prints the reason if not. Any version of Python must be able to parse this.
    "$@" -c '
import platform, sys
kind = "free-threaded Python" if "t" in getattr(sys, "abiflags", "") else platform.python_implementation()
if kind != "CPython" or sys.version_info < (3, 15):
    print("is %s %s" % (kind, platform.python_version()))
    sys.exit(3)
try:
    import sqlite3
except ImportError:
    print("lacks the module sqlite3")
    sys.exit(3)' 2>/dev/null && return
    [ $? = 3 ] || echo "does not run"
    return 1
}

base_of() { # command; prints the interpreter behind any shims, links and virtual environments
    "$@" -c 'import os, sys; print(os.path.realpath(sys._base_executable))'
}

with_python() { # function, and a path (which may contain spaces) or a command with arguments
    if [ -x "$2" ]; then "$1" "$2"; else eval "$1 $2"; fi
}

is_disposable() { # whether the directory is a virtual environment, the remains of one, or without files
    if [ ! -e "$venv" ] || [ -f "$venv/pyvenv.cfg" ] || [ -f "$venv/.incomplete" ]; then return 0; fi
    [ -d "$venv" ] || return 1
    [ -n "$(find "$venv/" ! -type d ! -name lib64 ! -name .gitignore | head -n 1)" ] || return 0
    [ "$venv" = .venv ] && ! ls "$venv" | grep -qvxE 'bin|etc|include|lib|lib64|share'
}

is_usable() { # prints the reason if not
    if [ -e "$venv/.incomplete" ] || [ ! -s "$venv/pyvenv.cfg" ]; then
        echo "it is incomplete"
    elif ! reason=$(is_supported "$venv/bin/python"); then
        echo "its Python $reason"
    elif [ -n "$required" ] && [ "$(with_python base_of "$required" 2>/dev/null)" != "$(base_of "$venv/bin/python")" ]; then
        echo "its Python is not $required"
    elif "$venv/bin/python" -I "$(dirname "$0")/check_environment.py"; then
        return 0
    elif [ $? != 3 ]; then
        return 2 # the check itself failed
    fi
    return 1
}

reject() {
    rejected="$rejected
  $1"
}

try() { # command; exits once it has created the environment
    reason=$(is_supported "$@") || { reject "$* $reason"; return; }
    python=$("$@" -c 'import sys; print(sys.executable)')
    if [ "${python%/*}" -ef "$venv/bin" ]; then python=$(base_of "$@"); fi # it is activated, and about to be deleted
    if ! "$python" -c 'import venv, ensurepip' 2>/dev/null && ! "$python" -c 'import venv, pip' 2>/dev/null; then
        reject "$* lacks the module venv or ensurepip"
        return
    fi

    [ -z "$(ls -A "$venv")" ] || echo "Replacing $venv, because $defect."
    echo "Creating $venv with $* ..."
    touch "$venv/.incomplete"
    (cd "$venv" && rm -rf .installed .ready bin include lib lib64 pyvenv.cfg)
    "$python" -m venv --without-pip "$venv"
    # An existing pip installs a current one in less than half the time that ensurepip takes for the bundled one.
    if "$python" -m pip --python "$venv/bin/python" install --disable-pip-version-check --no-compile --no-input \
        --retries 0 --upgrade pip >/dev/null 2>&1 || output=$("$venv/bin/python" -Im ensurepip --default-pip 2>&1); then
        rm "$venv/.incomplete"
        exit 0
    fi
    reject "$* cannot install pip: $output"
}

try_installed() {
    if [ -n "${PYTHON:-}" ]; then with_python try "$PYTHON"; fi
    IFS=:
    # shellcheck disable=SC2086 # split at the colons
    set -- $PATH "${PYENV_ROOT:-${HOME:-}/.pyenv}"/versions/3.*/bin "${UV_PYTHON_INSTALL_DIR:-${HOME:-}/.local/share/uv/python}"/*/bin
    unset IFS
    for directory; do
        for path in "$directory"/python3 "$directory"/python3.1[5-9] "$directory"/python3.[2-9][0-9] "$directory"/python; do
            if [ "$path" != "$directory/python3" ] && [ "$path" -ef "$directory/python3" ]; then continue; fi
            if [ -x "$path" ]; then try "$path"; fi
        done
    done
}

unset CDPATH
if ! is_disposable; then
    if [ "$action" = ensure ] && is_supported "$venv/bin/python" >/dev/null; then exit 0; fi # such as a conda environment
    fail "$venv is not a virtual environment, so it was left alone. Move it, or name another directory with VENV=."
fi
if [ "$action" = remove ]; then exec rm -rf "$venv"; fi

mkdir -p "$venv"
exec 9<"$venv"
flock 9 2>/dev/null || true # an installation by another make would look like an interrupted one
defect=$(is_usable) && exit 0
[ $? = 1 ] || fail "Could not check $venv. To start over, run make clean."

rejected=
if [ -n "$required" ]; then
    with_python try "$required"
else
    try_installed
fi
rmdir "$venv" 2>/dev/null || true
fail "Found no usable Python${rejected:+:}$rejected" \
    "Install one with your package manager (apt install python3.15-venv, where that exists)," \
    "with \`uv python install 3.15\` or with \`pyenv install 3.15\`. Then run make again, without PYTHON= or with its path." \
    "kvgossip needs Python 3.15 or later (CPython, not free-threaded) with the modules sqlite3 and venv."
