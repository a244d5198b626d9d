# shellcheck shell=bash
# One function per stage, called by run_stage. Sourced by tests/run.

stage_tools() {
    command -v cargo >/dev/null || fail "cargo is not on the PATH; install Rust 1.95 or newer"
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
}

stage_format() {
    cargo fmt --all --check
}

# Clippy compiles the workspace crates, so one build serves the linter, tests and binaries.
# Later stages must keep these variables, or Cargo rebuilds everything.
export RUSTC_WORKSPACE_WRAPPER=clippy-driver
export CLIPPY_ARGS="-D__CLIPPY_HACKERY__warnings__CLIPPY_HACKERY__"

stage_build() {
    local status=0
    if [ -n "$FULL_RUN" ]; then prefetch >"$TARGET/prefetch.log" 2>&1 & fi
    cargo build --workspace --lib --bins --tests --examples --locked || status=$?
    wait # also after a failed build, so that no installation is interrupted
    [ "$status" -eq 0 ] || exit "$status"
    [ -x "$STANDFAST_TEST_BINARY" ] || fail "the build did not produce $STANDFAST_TEST_BINARY"
}

# Lists the packages with files that differ from the main branch or are not committed.
changed_packages() {
    local base file folder
    base=$(git merge-base HEAD origin/main 2>/dev/null || git merge-base HEAD main 2>/dev/null || echo HEAD)
    { git diff --name-only "$base"; git ls-files --others --exclude-standard; } |
        while IFS= read -r file; do
            folder=$(dirname "$file")
            while [ "$folder" != . ] && [ ! -f "$folder/Cargo.toml" ]; do folder=$(dirname "$folder"); done
            [ "$folder" = . ] || sed -n 's/^name = "\(.*\)"/\1/p;/^name/q' "$folder/Cargo.toml"
        done | sort -u
}

stage_quick() {
    local package packages=()
    for package in $(changed_packages); do packages+=(-p "$package"); done
    if [ ${#packages[@]} -eq 0 ]; then
        echo "no package differs from main"
        return
    fi
    echo "packages: ${packages[*]}"
    cargo test --locked --lib --bins "${packages[@]}"
}

stage_tests() {
    local log="$TARGET/tests.log"
    if cargo nextest --version >/dev/null 2>&1; then
        # Many tests mostly wait for other processes, so run more tests than there are cores.
        local threads=$(($(nproc 2>/dev/null || getconf _NPROCESSORS_ONLN) + 3))
        cargo nextest run --workspace --locked --profile "$NEXTEST_PROFILE" \
            --test-threads "$threads" \
            ${FILTERS[@]+--ignore-default-filter "${FILTERS[@]}"} 2>&1 | tee "$log"
    else
        echo "cargo-nextest is not installed; using cargo test"
        cargo test --workspace --lib --bins --tests --examples --locked --no-fail-fast \
            -- ${FILTERS[@]+"${FILTERS[@]}"} 2>&1 | tee "$log"
    fi
    count_tests "$log"
}

# Counts the tests for the summary. Running no tests is a failure.
count_tests() {
    local passed
    passed=$(sed -E 's/\x1b\[[0-9;]*m//g' "$1" | sed -nE \
        -e 's/^ *Summary \[.*\] .*[ :]([0-9]+) passed.*/\1/p' \
        -e 's/^test result: ok\. ([0-9]+) passed.*/\1/p' | awk '{ sum += $1 } END { print sum + 0 }')
    [ "$passed" -gt 0 ] || fail "no tests ran; check the name filter"
    TESTS_COUNTED="tests: $passed passed, 0 failed"
}

# The console, whose built files are committed, and the TypeScript SDK.
stage_node() {
    [ -d shared/sdks/typescript/dist ] || build_typescript_sdk
    require_chromium
    use_python
    local package folders="shared/sdks/typescript services/console"
    npm_install services/console
    for package in $folders; do npm --prefix "$package" run check; done
    npm --prefix services/console run build -- --outDir "$TARGET/console" --emptyOutDir
    diff -r services/console/dist "$TARGET/console" ||
        fail "services/console/dist is out of date; run 'npm run build' in services/console"
    # The SDK's tests mostly wait for the server, so they run beside the console's.
    local sdk_tests status=0
    npm --prefix shared/sdks/typescript test >"$TARGET/typescript-tests.log" 2>&1 &
    sdk_tests=$!
    npm --prefix services/console test || status=$?
    wait "$sdk_tests" || status=$?
    cat "$TARGET/typescript-tests.log"
    [ "$status" -eq 0 ] || exit "$status"
}

stage_doctests() {
    cargo test --workspace --doc --locked
}

stage_docs() {
    RUSTDOCFLAGS="-D warnings" cargo doc --workspace --no-deps --locked
}

stage_deny() {
    require_cargo_deny
    cargo deny --locked check bans licenses sources
}

stage_scripts() {
    local sdk=shared/sdks/python
    require_shellcheck
    shellcheck --external-sources --check-sourced .ci/run tests/run services/release/build
    find tests/scripts -maxdepth 1 -type f -exec shellcheck --external-sources {} +
    find examples -name node_modules -prune -o -name '*.sh' -exec shellcheck --severity=warning {} +
    use_python
    "$STANDFAST_TEST_PYTHON" -m ruff check --no-cache --config $sdk/pyproject.toml $sdk examples tests services/cli
    "$STANDFAST_TEST_PYTHON" -m mypy --config-file $sdk/pyproject.toml --cache-dir "$TARGET/mypy" \
        $sdk/src $sdk/tests tests/e2e/docs services/cli/src/commands/start/init/python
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
    tests/scripts/deployment
}

stage_installation() {
    tests/scripts/installation
}
