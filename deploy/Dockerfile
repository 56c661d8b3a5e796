# One image for every process of Miraft. Two targets, and neither needs BuildKit:
#
#   runtime            compiles:           docker build -f deploy/Dockerfile -t miraft .
#   runtime-prebuilt   takes the program:  deploy/build-image.sh --prebuilt DIR
#
# The runtime image must have the glibc of the build image, or a newer one; the last step of each
# target runs the program, so that a mismatch fails here and not at the first start.

ARG DEBIAN_RELEASE=bookworm
ARG RUST_VERSION=1.95
ARG BUILD_IMAGE=rust:${RUST_VERSION}-slim-${DEBIAN_RELEASE}
ARG RUNTIME_IMAGE=debian:${DEBIAN_RELEASE}-slim

# ---- common to both runtime targets --------------------------------------------------------------
FROM ${RUNTIME_IMAGE} AS runtime-base
# The authorities by which an S3 server is trusted.
RUN [ -s /etc/ssl/certs/ca-certificates.crt ] || { apt-get update \
    && apt-get install -y --no-install-recommends ca-certificates \
    && rm -rf /var/lib/apt/lists/*; }
COPY deploy/config /etc/miraft
COPY deploy/container /usr/local/bin
RUN groupadd --gid 10001 miraft \
    && useradd --uid 10001 --gid 10001 --no-create-home --home-dir /var/lib/miraft \
        --shell /usr/sbin/nologin miraft \
    # A new named volume takes its owner from its directory.
    && install -d -o miraft -g miraft -m 0750 /var/lib/miraft /backups \
    # The program picks its role from the name under which it is started.
    && for part in meta storage proxy; do ln -s miraft "/usr/local/bin/miraft-$part"; done \
    # Make the files readable regardless of the checkout's umask.
    && chmod -R a+rX /etc/miraft /usr/local/bin
WORKDIR /var/lib/miraft
# The root file system is read-only, and `miraft backup` needs scratch space for a whole group.
ENV TMPDIR=/var/lib/miraft
HEALTHCHECK --interval=10s --timeout=5s --start-period=30s --retries=5 CMD ["miraft-health"]
ENTRYPOINT ["miraft-entrypoint"]
CMD ["miraft", "--help"]

# ---- from a prebuilt program ---------------------------------------------------------------------
# This stage precedes the build because the classic builder runs every stage up to the target. The repository's build
# context has no prebuilt/, so COPY uses a pattern together with a file that always exists.
FROM runtime-base AS runtime-prebuilt
COPY deploy/container/miraft-health prebuilt/miraft* /usr/local/bin/
RUN if [ -e /usr/local/bin/miraft ]; then miraft --version; fi
USER 10001:10001

# ---- compile -------------------------------------------------------------------------------------
FROM ${BUILD_IMAGE} AS build
RUN apt-get update \
    && apt-get install -y --no-install-recommends build-essential libclang-dev \
    && rm -rf /var/lib/apt/lists/*
WORKDIR /src
COPY . .
# The context has no .git, so the commit for --version comes from outside.
ARG MIRAFT_COMMIT
RUN cargo build --release --locked -p miraft-cli --target-dir /target \
    && install -D -t /out /target/release/miraft \
    && strip --strip-debug /out/miraft \
    && rm -rf /target

# ---- from source ---------------------------------------------------------------------------------
FROM runtime-base AS runtime
COPY --from=build /out/ /usr/local/bin/
RUN miraft --version
USER 10001:10001
