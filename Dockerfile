# syntax=docker/dockerfile:1

# One image for every role: `standfast api`, `scheduler`, `worker`.

FROM rust:1.100-slim-bookworm AS build
WORKDIR /src
COPY . .
# Cache mounts avoid recompiling dependencies. They are not part of the layer, so the binary is
# copied out.
RUN --mount=type=cache,target=/usr/local/cargo/registry,sharing=locked \
    --mount=type=cache,target=/src/target,sharing=locked \
    cargo build --locked --profile dist -p standfast \
    && install -D target/dist/standfast /out/standfast

FROM debian:bookworm-slim
# git is for plans that read repositories, and certificates for `http` steps. tini reaps orphans of
# `exec` steps and forwards SIGTERM, so that workers shut down gracefully.
RUN apt-get update \
    && apt-get install -y --no-install-recommends ca-certificates git tini \
    && rm -rf /var/lib/apt/lists/*
# A new named volume inherits the owner of its mount point, so create those here.
RUN groupadd --system --gid 10001 standfast \
    && useradd --system --uid 10001 --gid 10001 --home-dir /var/lib/standfast standfast \
    && install -d -o standfast -g standfast \
        /var/lib/standfast /var/lib/standfast/blobs /var/lib/standfast/setup
COPY --from=build /out/standfast /usr/local/bin/standfast
# Numeric, because Kubernetes cannot verify `runAsNonRoot` for a name.
USER 10001:10001
WORKDIR /var/lib/standfast
ENTRYPOINT ["tini", "--", "standfast"]
CMD ["--help"]
