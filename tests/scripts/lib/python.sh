# shellcheck shell=bash
# Provides a Python environment with the SDK's dependencies, build tools and linters.
# Sourced by tests/run.

PYTHON_PACKAGES=("pika==1.5.2" "aiohttp==3.14.5" "certifi" "typing-extensions>=4.7" "pydantic>=2" "hatchling>=1.27" "mypy==2.5.0" "ruff==0.17.8")
# The agent adapters and their tests, which need Python 3.11.
PYTHON_PACKAGES+=("pydantic-ai-slim[mcp,openai]==2.85.0" "openai-agents==0.30.0" "openai==3.79.0"
    "genai-prices==0.4.2" "fastmcp-slim[server]==4.2.12" "mcp==2.4.1" "pytest==9.2.0" "pyyaml>=6"
    "pandas==3.1.2")
PYTHON_PACKAGES+=("langchain==1.7.2" "langchain-core==1.9.9" "langchain-openai==1.8.11" "langgraph==1.3.7"
    "langgraph-checkpoint==4.4.2" "langgraph-prebuilt==1.2.0" "anthropic==2.25.0")
PYTHON_PACKAGES+=("opentelemetry-sdk==1.46.2" "opentelemetry-proto==1.46.2")
# The producers of the events and webhooks in tests/e2e/events.
PYTHON_PACKAGES+=("celery==5.7.0" "cloudevents==2.2.0" "standardwebhooks==1.4.2" "stripe==17.2.0")
# The last version that does not defer to asyncio.timeout, as all do on Python 3.10.
PYTHON_PACKAGES+=("async-timeout==4.0.3")
# The back end of examples/web-chat.
PYTHON_PACKAGES+=("fastapi==0.171.0" "uvicorn==0.59.1")
# The recipes of docs/reference/python-values.md. Django 6 needs Python 3.12.
PYTHON_PACKAGES+=("sqlmodel==0.0.50" "sqlalchemy>=2" "django>=5.2")
# Reads docstrings for tests/scripts/sdk-reference.
PYTHON_PACKAGES+=("griffelib==2.5.0")

has_packages() {
    # Importing the frameworks would take seconds.
    "$1" -c 'import aiohttp, certifi, hatchling, mypy, pika, pydantic, ruff, typing_extensions
from importlib.util import find_spec
assert all(map(find_spec, ["agents", "fastmcp", "genai_prices", "opentelemetry.proto", "pydantic_ai", "pytest"]))
assert all(map(find_spec, ["anthropic", "griffe", "langchain", "langchain_openai", "langgraph", "pandas"]))
assert all(map(find_spec, ["django", "sqlmodel"]))
assert all(map(find_spec, ["async_timeout", "celery", "cloudevents", "fastapi", "standardwebhooks", "stripe"]))' >/dev/null 2>&1
}

# A launcher around `pip install --target`, for a Python that came without the
# venv module.
install_beside() {
    local folder="$TARGET/test-python-packages" launcher="$TARGET/test-python-launcher/python3"
    python3 -m pip install -q --target "$folder" "${PYTHON_PACKAGES[@]}" 2>/dev/null || return 1
    mkdir -p "$(dirname "$launcher")"
    # shellcheck disable=SC2016  # expanded by the launcher
    printf '#!/bin/sh\nPYTHONPATH="%s:$PYTHONPATH" exec "%s" "$@"\n' \
        "$folder" "$(python3 -c 'import sys; print(sys.executable)')" >"$launcher"
    chmod +x "$launcher"
    STANDFAST_TEST_PYTHON="$launcher"
}

# Prints the interpreter for the virtual environment. A Python without profile-guided optimisation,
# such as pyenv's, runs the tests much more slowly than conda-forge's build of the same version.
base_python() {
    local prefix="$TARGET/test-tools/python" version
    version=$(python3 -c 'import sysconfig
if "--enable-optimizations" not in (sysconfig.get_config_var("CONFIG_ARGS") or ""):
    print(sysconfig.get_python_version())')
    if [ -n "$version" ] && micromamba create --quiet --yes --prefix "$prefix" \
        --channel conda-forge "python=$version" </dev/null >/dev/null 2>&1; then
        "$prefix/bin/python" -m compileall -qq "$prefix/lib/python$version"
        echo "$prefix/bin/python"
    else
        echo python3
    fi
}

install_venv() {
    local venv="$TARGET/test-python"
    if ! has_packages "$venv/bin/python"; then
        rm -rf "$venv"
        "$(base_python)" -m venv "$venv" >/dev/null 2>&1 || return 1
        "$venv/bin/python" -m pip install -q --disable-pip-version-check \
            "${PYTHON_PACKAGES[@]}" 2>/dev/null || return 1
    fi
    STANDFAST_TEST_PYTHON="$venv/bin/python"
}

use_python() {
    if [ -n "${STANDFAST_TEST_PYTHON:-}" ]; then
        has_packages "$STANDFAST_TEST_PYTHON" ||
            fail "STANDFAST_TEST_PYTHON=$STANDFAST_TEST_PYTHON lacks one of ${PYTHON_PACKAGES[*]}"
    else
        require_programs python3 python3
        if ! install_venv && root_on_debian; then apt_install python3-venv python3-pip; fi
        install_venv || install_beside ||
            fail "could not install ${PYTHON_PACKAGES[*]}; set STANDFAST_TEST_PYTHON to a Python that has them"
    fi
    export STANDFAST_TEST_PYTHON
    has_packages "$STANDFAST_TEST_PYTHON" || fail "$STANDFAST_TEST_PYTHON lacks packages"
    # Hundreds of processes import the SDK, and none of them writes bytecode.
    "$STANDFAST_TEST_PYTHON" -m compileall -q "$(dirname "${BASH_SOURCE[0]}")/../../../shared/sdks/python/src"
    echo "python: $STANDFAST_TEST_PYTHON"
}
