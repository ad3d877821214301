#!/bin/sh
# Runs during the image build: installs packages into the virtual environment, and removes files that a node does not need.
set -eu

bin=/opt/kvgossip/bin
export PIP_DISABLE_PIP_VERSION_CHECK=1 PIP_NO_CACHE_DIR=1 PIP_ROOT_USER_ACTION=ignore
if ls /wheels/*.whl >/dev/null 2>&1; then
    export PIP_NO_INDEX=1 PIP_FIND_LINKS=/wheels
fi

case $1 in
    dependencies) # Runs before the sources are copied, so Docker caches this layer until pyproject.toml changes.
        "$bin/python" - >/tmp/requirements <<'PYTHON'
import tomllib

project = tomllib.load(open("pyproject.toml", "rb"))["project"]
print(*project["dependencies"], *project["optional-dependencies"]["redis"], sep="\n")
PYTHON
        "$bin/pip" install --quiet --only-binary :all: -r /tmp/requirements
        if ! "$bin/python" -c 'import sqlite3'; then
            echo "The image keeps its data in SQLite: use a BASE whose Python has the module sqlite3." >&2
            exit 1
        fi
        ;;
    kvgossip)
        "$bin/pip" install --quiet --no-deps .
        # rich needs the last three only to render source code and Markdown, which kvgossip never does.
        "$bin/pip" uninstall --quiet --yes setuptools pip pygments markdown-it-py mdurl
        # cryptography needs only cffi's compiled backend. The rest of cffi, and pycparser, build extensions.
        rm -rf /opt/kvgossip/lib/*/site-packages/cffi /opt/kvgossip/lib/*/site-packages/pycparser*
        # lupa bundles seven versions of Lua, and scripts use only 5.1.
        find /opt/kvgossip -path '*/lupa/*.so' ! -name 'lua51.*' -delete
        # Only an import from Redis loads redis-py, and it can afford to compile it.
        find /opt/kvgossip -path '*/site-packages/redis/*.pyc' -delete
        # A node and its health check never load these packages, and their commands can afford to compile them.
        for package in lab embedded tools/apply tools/data tools/mirror tools/watch cli/lab cli/data cli/history cli/watch \
            cli/collections client/following client/keep_alive client/history; do
            find /opt/kvgossip -path "*/site-packages/kvgossip/$package/*.pyc" -delete
        done
        # rich has a table of character widths for each version of Unicode, and loads at most one. YAML is read only from files.
        find /opt/kvgossip \( -path '*/rich/_unicode_data/*.pyc' -o -path '*/site-packages/yaml/*.pyc' \) -delete
        # pip needs these lists only to uninstall a package, which never happens in the image.
        find /opt/kvgossip -path '*.dist-info/RECORD' -delete
        # These modules cannot be imported, because the image lacks their frameworks and the packages that were removed above.
        for module in kvgossip/django/ 'kvgossip/*/flask.' 'kvgossip/*/openfeature.' 'rich/*/markdown.' 'rich/*/syntax.' 'rich/*/traceback.'; do
            find /opt/kvgossip -path "*/site-packages/$module*.pyc" -delete
        done
        # Remove Cython sources, type stubs and tests.
        find /opt/kvgossip \( -name '*.pyx' -o -name '*.pxd' -o -name '*.pxi' -o -name '*.c' -o -name '*.h' -o -name '*.pyi' \) -delete
        find /opt/kvgossip \( -path '*/uvloop/*_testbase.*' -o -path '*/aiohttp/*test_utils.*' -o -path '*/aiohttp/*pytest_plugin.*' \) -delete
        find /opt/kvgossip -type d -name tests -prune -exec rm -rf {} +
        ;;
esac
