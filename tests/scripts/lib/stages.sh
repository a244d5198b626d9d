# shellcheck shell=bash
# One function per stage, called by run_stages. Sourced by tests/run.

PYTHON_SDK=shared/sdks/python
TYPESCRIPT_SDK=shared/sdks/typescript
CONSOLE=services/console
# The console's tests have the browser, so they also run this example.
WEB_CHAT=examples/web-chat

stage_tools() {
    command -v cargo >/dev/null || fail "cargo is not on the PATH; install Rust 1.100 or newer"
    cargo fmt --version >/dev/null 2>&1 || fail "rustfmt is missing: rustup component add rustfmt"
    cargo clippy --version >/dev/null 2>&1 || fail "clippy is missing: rustup component add clippy"
    require_programs git git
    rustc --version
    git --version
}

stage_services() {
    # Fault tests start private servers, so they need the programs even if shared servers run.
    require_programs redis-server redis-server redis-cli
    require_programs rabbitmq-server rabbitmq-server rabbitmqctl
    require_programs openssl openssl
    require_programs curl curl
    use_redis
    use_rabbitmq
}

stage_python() {
    use_python
}

stage_typescript() {
    build_typescript_sdk
    npm_install tests/e2e/events
}

stage_format() {
    cargo fmt --all --check
}

# Clippy compiles the workspace crates, so one build serves the linter, tests and binaries.
# Later stages must keep these variables, or Cargo rebuilds everything.
export RUSTC_WORKSPACE_WRAPPER="$PWD/tests/scripts/lib/rustc-wrapper"
export CLIPPY_ARGS="-D__CLIPPY_HACKERY__warnings__CLIPPY_HACKERY__"

# CI builds once, so it needs no incremental artifacts or debug info, and one codegen unit avoids
# copies of inlined functions. Its target directory keeps these settings, so later runs reuse it.
use_build_settings() {
    if [ "${CI:-}" = true ]; then touch "$TARGET/built-for-ci"; fi
    [ -e "$TARGET/built-for-ci" ] || return 0
    export CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_DEBUG=false CARGO_PROFILE_DEV_CODEGEN_UNITS=1
}

stage_build() {
    cargo build --workspace --lib --bins --tests --examples --locked
    [ -x "$STANDFAST_TEST_BINARY" ] || fail "the build did not produce $STANDFAST_TEST_BINARY"
}

# With --workspace and an example, which enables dev-dependencies, Cargo selects the same features
# as for the tests, and reuses their build.
build_binary() {
    cargo build --workspace --bin standfast --examples --locked
}

stage_tests() {
    use_python
    rust_tests --workspace --
    [ "$TESTS_PASSED" -gt 0 ] || fail "no tests ran"
    if [ "$NEXTEST_PROFILE" != long ]; then count_long_tests; fi
}

# Builds and runs Rust tests. Filters also match tests that the default run leaves for --long.
rust_tests() { # CARGO_OPTION… -- [FILTER]…
    local log="$TARGET/tests.log" options=() passed
    while [ "$1" != -- ]; do options+=("$1") && shift; done
    shift
    if has_nextest; then
        # Many tests mostly wait for other processes, so run more tests than there are cores.
        cargo nextest run --locked "${options[@]}" --profile "$NEXTEST_PROFILE" --no-tests=pass \
            --test-threads $(($(getconf _NPROCESSORS_ONLN) + 3)) ${1+--ignore-default-filter "$@"} 2>&1 |
            tee "$log"
    else
        echo "cargo-nextest is not installed; using cargo test"
        cargo test --locked "${options[@]}" --no-fail-fast -- "$@" 2>&1 | tee "$log"
    fi
    passed=$(without_colors "$log" | sed -nE \
        -e 's/^ *Summary \[.*\] .*[ :]([0-9]+) passed.*/\1/p' \
        -e 's/^test result: ok\. ([0-9]+) passed.*/\1/p' | sum)
    TESTS_PASSED=$((TESTS_PASSED + passed))
}

has_nextest() {
    cargo nextest --version >/dev/null 2>&1
}

# Counts the tests that only --long runs. Without nextest, no Rust test is left out.
count_long_tests() {
    local rust=0 python typescript
    if has_nextest; then
        rust=$(cargo nextest list --workspace --locked --cargo-quiet --message-format json |
            select_tests audit)
    fi
    python=$(git grep --untracked -hcE '^ *def test' -- '*/long_*.py' | sum)
    typescript=$(git grep --untracked -hcE '^ *(test|it)[.(]' -- '*.long.test.ts' | sum)
    echo "$rust Rust, $python Python and $typescript TypeScript tests, larger workloads," \
        "and the stages $LONG_STAGES" >"$REPORT/left"
}

stage_types() {
    [ -d "$TYPESCRIPT_SDK/dist" ] || build_typescript_sdk
    check_node_package "$TYPESCRIPT_SDK"
    check_node_package "$CONSOLE"
    require_chromium # The stage `node` needs it, and this one runs beside the build.
}

stage_node() {
    [ -d "$TYPESCRIPT_SDK/dist" ] || build_typescript_sdk
    [ -n "$FULL_RUN" ] || build_binary
    use_python
    vitest "$TYPESCRIPT_SDK"
    vitest "$CONSOLE"
}

vitest() { # FOLDER [FILE]…
    local name=${1##*/}
    npm_install "$1"
    if [ "$1" = "$CONSOLE" ]; then
        npm_install "$WEB_CHAT"
        require_chromium
    fi
    npm --prefix "$1" test -- --reporter=default --reporter=junit --outputFile="$REPORT/$name.xml" \
        "${@:2}" 2>&1 | tee "$REPORT/$name.log"
    TESTS_PASSED=$((TESTS_PASSED + $(without_colors "$REPORT/$name.log" | sed -nE 's/^ *Tests +([0-9]+) passed.*/\1/p' | sum)))
}

check_node_package() { # FOLDER
    npm_install "$1"
    npm --prefix "$1" run check
    [ "$1" = "$CONSOLE" ] || return 0
    npm_install "$WEB_CHAT"
    "$CONSOLE/node_modules/.bin/tsc" --project "$WEB_CHAT"
    # The console's built files are committed.
    npm --prefix "$CONSOLE" run build -- --outDir "$TARGET/console" --emptyOutDir
    diff -r "$CONSOLE/dist" "$TARGET/console" ||
        fail "$CONSOLE/dist is out of date; run 'npm run build' in $CONSOLE"
}

stage_doctests() {
    STANDFAST_BINARY="$STANDFAST_TEST_BINARY" cargo test --workspace --doc --locked
}

stage_docs() {
    RUSTDOCFLAGS="-D warnings" cargo doc --workspace --no-deps --locked
}

stage_deny() {
    require_cargo_deny
    cargo deny --locked check bans licenses sources
}

stage_scripts() {
    local sdk=$PYTHON_SDK
    require_shellcheck
    shellcheck --external-sources --check-sourced .ci/run tests/run services/release/build \
        examples/support-agent/run "$WEB_CHAT/run" tests/scripts/lib/rustc-wrapper
    find tests/scripts -maxdepth 1 -type f -exec shellcheck --external-sources {} +
    find examples -name node_modules -prune -o -name '*.sh' -exec shellcheck --severity=warning {} +
    use_python
    "$STANDFAST_TEST_PYTHON" -m ruff check --no-cache --config $sdk/pyproject.toml $sdk examples tests services/cli
    "$STANDFAST_TEST_PYTHON" -m mypy --config-file $sdk/pyproject.toml --cache-dir "$TARGET/mypy" \
        $sdk/src $sdk/tests tests/e2e/docs tests/e2e/sdks/replay tests/scripts/lib \
        services/cli/src/commands/start/init/python
    tests/scripts/sdk-clients --check
    tests/scripts/sdk-reference --check
    require_programs prometheus promtool
    promtool test rules services/prometheus/alerts.test.yaml
}

stage_compose() {
    local file=compose.yaml
    compose version
    if [[ "$(compose version --short)" = 1.* ]]; then
        # Debian 12 ships Compose 1, which does not know the project name field.
        file="$TARGET/compose.yaml"
        sed '/^name:/d' compose.yaml >"$file"
    fi
    compose --project-directory . -f "$file" config --quiet
    compose --project-directory . -f "$file" -f tests/scripts/lib/compose.yaml config --quiet
    if [ "$NEXTEST_PROFILE" = long ]; then build_binary; fi
    tests/scripts/deployment
}

stage_installation() {
    local clone="$TARGET/fresh-clone"
    rm -rf "$clone"
    git clone --quiet . "$clone"
    env -u CARGO_TARGET_DIR -u RUSTC_WORKSPACE_WRAPPER "$clone/examples/support-agent/run" --yes
    rm -rf "$clone"
    tests/scripts/installation
}

# Without Clippy, because a mutant may leave unused code behind.
stage_mutants() {
    env -u RUSTC_WORKSPACE_WRAPPER -u STANDFAST_TEST_LONG tests/scripts/mutants
}

stage_chaos() {
    stage_services
    tests/scripts/chaos
}
