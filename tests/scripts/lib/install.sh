# shellcheck shell=bash
# Installs missing tools. A tool that cannot be installed fails its stage. Sourced by tests/run.

root_on_debian() {
    [ "$(id -u)" = 0 ] && command -v apt-get >/dev/null
}

APT_UPDATED=""
apt_install() {
    echo "installing $*"
    if [ -z "$APT_UPDATED" ]; then
        apt-get update -qq || fail "apt-get update failed; install $* manually"
        APT_UPDATED=yes
    fi
    DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "$@" \
        </dev/null >/dev/null || fail "apt-get could not install $*; install it manually"
}

require_programs() { # PACKAGE PROGRAM…
    local package="$1" program
    shift
    for program in "$@"; do
        command -v "$program" >/dev/null && continue
        root_on_debian || fail "$program is not on the PATH; install the package $package"
        apt_install "$package"
        command -v "$program" >/dev/null || fail "$program is not on the PATH after installing $package"
    done
}

# Finds a program, or installs conda-forge's build under target/ if micromamba is available.
use_prebuilt() { # PROGRAM
    local prefix="$TARGET/test-tools/$1"
    PATH="$PATH:$prefix/bin"
    command -v "$1" >/dev/null && return
    command -v micromamba >/dev/null || return 1
    echo "installing $1"
    micromamba create --quiet --yes --prefix "$prefix" --channel conda-forge "$1" </dev/null
}

require_cargo_deny() {
    use_prebuilt cargo-deny && return
    echo "building cargo-deny, which takes several minutes the first time"
    env -u RUSTC_WORKSPACE_WRAPPER -u CARGO_TARGET_DIR CARGO_PROFILE_DEV_DEBUG=false \
        cargo install --quiet --debug --locked --root "$TARGET/test-tools/cargo-deny" cargo-deny ||
        fail "could not install cargo-deny; install it manually"
}

require_shellcheck() {
    use_prebuilt shellcheck || require_programs shellcheck shellcheck
}

# Runs Docker Compose, as a plugin or standalone. Validating a file needs no Docker engine.
compose() {
    if docker compose version >/dev/null 2>&1; then
        docker compose "$@"
    else
        use_prebuilt docker-compose || require_programs docker-compose docker-compose
        docker-compose "$@"
    fi
}

require_chromium() {
    local name app
    # On macOS, browsers are not on the PATH.
    for name in Chromium "Google Chrome"; do
        app="/Applications/$name.app/Contents/MacOS/$name"
        if [ -x "$app" ]; then STANDFAST_TEST_CHROMIUM="${STANDFAST_TEST_CHROMIUM:-$app}"; fi
    done
    if [ -z "${STANDFAST_TEST_CHROMIUM:-}" ]; then
        require_programs chromium chromium
        STANDFAST_TEST_CHROMIUM=$(command -v chromium)
    fi
    export STANDFAST_TEST_CHROMIUM
}

# Runs `npm ci`, unless the packages were installed from the same manifest and lock file.
npm_install() { # FOLDER
    local stamp="$1/node_modules/.installed-from" checksum
    checksum=$(cat "$1/package.json" "$1/package-lock.json" | cksum)
    if [ "$(cat "$stamp" 2>/dev/null)" != "$checksum" ]; then
        npm --prefix "$1" ci --no-audit --no-fund
        echo "$checksum" >"$stamp"
    fi
}
