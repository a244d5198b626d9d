# shellcheck shell=bash
# One function a stage, called by name from run_stage. Sourced by tests/run.

stage_tools() {
    command -v cargo >/dev/null || missing "cargo is not on the PATH; install Rust 1.95 or newer"
    cargo fmt --version >/dev/null 2>&1 || missing "rustfmt is missing: rustup component add rustfmt"
    cargo clippy --version >/dev/null 2>&1 || missing "clippy is missing: rustup component add clippy"
    require_programs git git
    rustc --version
    git --version
}

stage_services() {
    require_programs redis-server redis-server redis-cli
    require_programs rabbitmq-server rabbitmq-server rabbitmqctl
    require_programs openssl openssl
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

# One compilation for linter, tests and binaries: clippy is the compiler of the workspace's own
# packages. Every later stage has to keep these two variables, or it compiles them again.
export RUSTC_WORKSPACE_WRAPPER=clippy-driver
export CLIPPY_ARGS="-D__CLIPPY_HACKERY__warnings__CLIPPY_HACKERY__"

stage_build() {
    cargo build --workspace --all-targets --locked
    [ -x "$STANDFAST_TEST_BINARY" ] || missing "the build left no $STANDFAST_TEST_BINARY"
}

# Names the packages with files that differ from the main branch or are not committed.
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
        skipped "no package differs from main"
        return
    fi
    echo "packages: ${packages[*]}"
    cargo test --locked --lib --bins "${packages[@]}"
}

stage_tests() {
    local log="$TARGET/tests.log"
    if cargo nextest --version >/dev/null 2>&1; then
        # Many tests only wait for processes of their own: with two more than there are cores,
        # all cores are busy.
        local threads=$(($(nproc 2>/dev/null || getconf _NPROCESSORS_ONLN) + 2))
        cargo nextest run --workspace --locked --profile "$NEXTEST_PROFILE" \
            --test-threads "$threads" ${FILTERS[@]+"${FILTERS[@]}"} 2>&1 | tee "$log"
    else
        echo "cargo-nextest is not installed; using cargo test"
        cargo test --workspace --lib --bins --tests --examples --locked --no-fail-fast \
            -- ${FILTERS[@]+"${FILTERS[@]}"} 2>&1 | tee "$log"
    fi
    count_tests "$log"
}

# The last lines of a run are what people and machines read: the tests' count
# goes there, and a run of no test is a failure.
count_tests() {
    local passed
    passed=$(sed -E 's/\x1b\[[0-9;]*m//g' "$1" | sed -nE \
        -e 's/^ *Summary \[.*\] .*[ :]([0-9]+) passed.*/\1/p' \
        -e 's/^test result: ok\. ([0-9]+) passed.*/\1/p' | awk '{ sum += $1 } END { print sum + 0 }')
    [ "$passed" -gt 0 ] || missing "no test ran; is a name misspelt?"
    TESTS_COUNTED="tests: $passed passed, 0 failed"
}

# The console, whose built files are committed, and the TypeScript SDK.
stage_node() {
    [ -d shared/sdks/typescript/dist ] || build_typescript_sdk
    require_programs chromium chromium
    STANDFAST_TEST_CHROMIUM="${STANDFAST_TEST_CHROMIUM:-$(command -v chromium)}"
    export STANDFAST_TEST_CHROMIUM
    local package packages="shared/sdks/typescript services/console"
    npm --prefix services/console ci --no-audit --no-fund
    for package in $packages; do npm --prefix "$package" run check; done
    npm --prefix services/console run build -- --outDir "$TARGET/console" --emptyOutDir
    diff -r services/console/dist "$TARGET/console" ||
        missing "services/console/dist is not the build of its source; there: npm run build"
    for package in $packages; do npm --prefix "$package" test; done
}

stage_doctests() {
    cargo test --workspace --doc --locked
}

stage_docs() {
    RUSTDOCFLAGS="-D warnings" cargo doc --workspace --no-deps --locked
}

stage_deny() {
    if cargo deny --version >/dev/null 2>&1; then
        cargo deny --locked check bans licenses sources
    else
        skipped "cargo-deny is not installed (cargo install cargo-deny --locked)"
    fi
}

# What the examples do is tested by running them.
stage_scripts() {
    local file sdk=shared/sdks/python
    while IFS= read -r file; do bash -n "$file"; done < <(
        echo .ci/run
        echo tests/run
        echo tests/scripts/mutants
        echo tests/scripts/chaos
        echo tests/scripts/growth
        find tests/scripts/lib examples -name '*.sh'
    )
    use_python
    "$STANDFAST_TEST_PYTHON" -m ruff check --no-cache --config $sdk/pyproject.toml $sdk examples tests
    "$STANDFAST_TEST_PYTHON" -m mypy --config-file $sdk/pyproject.toml --cache-dir "$TARGET/mypy" \
        $sdk/src $sdk/tests
}

stage_compose() {
    if docker compose version >/dev/null 2>&1; then
        docker compose -f compose.yaml config --quiet
        docker compose -f compose.yaml -f tests/scripts/lib/compose.yaml config --quiet
    else
        skipped "docker compose is not installed"
    fi
}
