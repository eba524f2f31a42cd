# docker build -f docker/Dockerfile -t fastpaca .
#
# docs/deployment.md describes the image and how to run it. Both base images can be replaced, for example by
# mirrors:
#     --build-arg BUILD_IMAGE=...      needs Rust, a C compiler and make; apt-get installs make if it is missing
#     --build-arg RUNTIME_IMAGE=...    needs a C library, at least as new as that of the build image
# The image's server says which commit it was built from if it is told:
#     --build-arg SOURCE_COMMIT=$(git rev-parse HEAD)
# A profile-guided server needs less CPU. It is compiled twice, and BUILD_IMAGE needs rustup or llvm-profdata:
#     --build-arg PGO=1
# `--target debug` stops one stage earlier: the image then has the same server and everything in
# RUNTIME_IMAGE, with a shell.
ARG BUILD_IMAGE=rust:1-slim-bookworm
ARG RUNTIME_IMAGE=debian:bookworm-slim

FROM ${BUILD_IMAGE} AS build
RUN command -v make >/dev/null || \
    { apt-get update && apt-get install -y --no-install-recommends make && rm -rf /var/lib/apt/lists/*; }
WORKDIR /src
# Dependencies are built first, with an empty crate. This layer is reused until Cargo.lock changes.
# A profile-guided build skips that, because it compiles them with other flags.
ARG PGO
COPY Cargo.toml Cargo.lock ./
COPY benches benches
COPY patches patches
COPY tests/support/Cargo.toml tests/support/
COPY src/conversation/Cargo.toml src/conversation/
COPY src/formats/Cargo.toml src/formats/build.rs src/formats/
RUN echo 'fn main() {}' > src/main.rs && \
    touch src/lib.rs src/conversation/lib.rs src/formats/lib.rs tests/support/lib.rs && \
    if [ "$PGO" != 1 ]; then cargo build --profile dist --locked --bin fastpaca; fi
COPY migrations migrations
COPY src src
# Only a profile-guided build reads these two.
COPY tests/support tests/support
COPY .ci/release/profile-guided .ci/release/
ARG SOURCE_COMMIT
# cargo compares modification times, and the copied sources are older than the empty crate's.
RUN touch src/main.rs src/lib.rs src/conversation/lib.rs src/formats/lib.rs && \
    if [ "$PGO" = 1 ]; then set -- .ci/release/profile-guided target/dist/fastpaca; fi && \
    "$@" cargo build --profile dist --locked --bin fastpaca

FROM ${RUNTIME_IMAGE} AS debug
COPY --from=build /src/target/dist/fastpaca /usr/local/bin/fastpaca
RUN echo 'fastpaca:x:10001:10001::/data:/sbin/nologin' >> /etc/passwd && echo 'fastpaca:x:10001:' >> /etc/group && \
    install -d -o 10001 -g 10001 -m 0700 /data
# FASTPACA_RUN_AS: a server that is started as root gives /data to this user and continues as that user. So a
# directory of the host works as a volume with any owner. With `--user 10001:10001`, nothing runs as root.
# container: a server without a key listens on all interfaces only in a container, and not every engine says so.
ENV FASTPACA_DATA_DIR=/data FASTPACA_RUN_AS=10001:10001 container=oci
VOLUME /data
EXPOSE 4000
HEALTHCHECK --interval=10s --timeout=5s --start-period=60s --retries=3 CMD ["fastpaca", "health"]
ENTRYPOINT ["fastpaca"]
CMD ["serve"]

# Only the server, the libraries that it is linked to, and the files for looking up names.
FROM debug AS files
RUN set -e; fastpaca --version; \
    for file in /usr/local/bin/fastpaca $(ldd /usr/local/bin/fastpaca | grep -o '/[^ ]*'); do \
        install -D "$(readlink -f "$file")" "/files$file"; \
    done; \
    install -d /files/etc; grep -E '^(root|fastpaca):' /etc/passwd > /files/etc/passwd; \
    grep -E '^(root|fastpaca):' /etc/group > /files/etc/group; \
    echo 'hosts: files dns' > /files/etc/nsswitch.conf

FROM scratch
COPY --from=files /files /
COPY --from=debug --chown=10001:10001 /data /data
ENV PATH=/usr/local/bin FASTPACA_DATA_DIR=/data FASTPACA_RUN_AS=10001:10001 container=oci
VOLUME /data
EXPOSE 4000
HEALTHCHECK --interval=10s --timeout=5s --start-period=60s --retries=3 CMD ["fastpaca", "health"]
ENTRYPOINT ["fastpaca"]
CMD ["serve"]
