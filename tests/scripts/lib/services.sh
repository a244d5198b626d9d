# shellcheck shell=bash
# Finds or starts the shared Redis and RabbitMQ servers. Sourced by tests/run.

DEFAULT_REDIS="redis://127.0.0.1:6379"
DEFAULT_AMQP="amqp://guest:guest@127.0.0.1:5672/%2f"

# Timeout of one connection probe.
PROBE_SECONDS=3
# Start-up timeout. RabbitMQ needs about 20 seconds on one busy core.
START_SECONDS=80

# Runs a command with a timeout. macOS has no `timeout`.
within() { # SECONDS COMMAND…
    if command -v timeout >/dev/null; then
        timeout "$@"
        return
    fi
    local deadline=$((SECONDS + $1)) pid
    "${@:2}" &
    pid=$!
    while kill -0 "$pid" 2>/dev/null; do
        if [ "$SECONDS" -gt "$deadline" ]; then kill -s KILL "$pid" 2>/dev/null || true; fi
        sleep 0.05
    done
    wait "$pid"
}

# The host and port of a URL, with the default port of its scheme.
host_and_port() {
    local rest="${1#*://}" default_port="$2"
    rest="${rest%%/*}"
    rest="${rest##*@}"
    case "$rest" in
        *:*) echo "${rest%:*} ${rest##*:}" ;;
        *) echo "$rest $default_port" ;;
    esac
}

# Sends PING. NOAUTH counts as a response; the tests report a wrong password.
redis_responds() {
    local host port
    read -r host port <<<"$(host_and_port "$STANDFAST_TEST_REDIS" 6379)"
    # shellcheck disable=SC2016  # expanded by the inner bash
    within "$PROBE_SECONDS" bash -c '
        exec 3<>"/dev/tcp/$0/$1" && printf "PING\r\n" >&3 && IFS= read -r line <&3
        case "$line" in +PONG* | -NOAUTH*) exit 0 ;; *) exit 1 ;; esac
    ' "$host" "$port" 2>/dev/null
}

# Sends the AMQP 0-9-1 header. A broker responds with a method frame, whose first byte is 1.
amqp_responds() {
    local host port
    read -r host port <<<"$(host_and_port "$STANDFAST_TEST_AMQP" 5672)"
    # shellcheck disable=SC2016  # expanded by the inner bash
    within "$PROBE_SECONDS" bash -c '
        exec 3<>"/dev/tcp/$0/$1" && printf "AMQP\0\0\11\1" >&3
        [ "$(head -c 1 <&3 | od -An -tu1 | tr -d " ")" = 1 ]
    ' "$host" "$port" 2>/dev/null
}

await() {
    local what="$1" deadline=$((SECONDS + START_SECONDS))
    until "$2"; do
        if [ "$SECONDS" -ge "$deadline" ]; then
            fail "$what did not respond within $START_SECONDS s; see its log"
        fi
        sleep 0.5
    done
}

docker_responds() {
    command -v docker >/dev/null && within 10 docker info >/dev/null 2>&1 &&
        docker compose version >/dev/null 2>&1
}

start_redis() {
    local folder="$TARGET/test-services/redis"
    mkdir -p "$folder"
    redis-server --daemonize yes --bind 127.0.0.1 --port 6379 --save '' --appendonly no \
        --dir "$folder" --logfile "$folder/redis.log" >/dev/null
    await "redis-server (log: $folder/redis.log)" redis_responds
    echo "redis: started on 127.0.0.1:6379, left running"
}

start_rabbitmq() {
    rabbitmq-server -detached
    await "rabbitmq-server (log: /var/log/rabbitmq)" amqp_responds
    echo "rabbitmq: started on 127.0.0.1:5672, left running"
}

# A separate project name isolates the test data from other uses of compose.yaml.
start_with_docker() {
    docker compose -p standfast-tests -f compose.yaml -f tests/scripts/lib/compose.yaml \
        up -d --no-build "$1"
    await "$1 under Docker" "$2"
    echo "$1: started by Docker; 'docker compose -p standfast-tests down -v' removes it"
}

use_redis() {
    if redis_responds; then
        echo "redis: found"
    elif [ "$STANDFAST_TEST_REDIS" != "$DEFAULT_REDIS" ]; then
        fail "cannot reach Redis at STANDFAST_TEST_REDIS=$STANDFAST_TEST_REDIS"
    elif root_on_debian; then
        start_redis
    elif docker_responds; then
        start_with_docker redis redis_responds
    else
        fail "cannot reach Redis at $DEFAULT_REDIS; start redis-server or set STANDFAST_TEST_REDIS"
    fi
}

use_rabbitmq() {
    if amqp_responds; then
        echo "rabbitmq: found"
    elif [ "$STANDFAST_TEST_AMQP" != "$DEFAULT_AMQP" ]; then
        fail "cannot reach RabbitMQ at the address in STANDFAST_TEST_AMQP"
    elif root_on_debian; then
        start_rabbitmq
    elif docker_responds; then
        start_with_docker rabbitmq amqp_responds
    else
        fail "cannot reach RabbitMQ at 127.0.0.1:5672; start one or set STANDFAST_TEST_AMQP"
    fi
}
