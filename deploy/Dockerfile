# The image of a node: only the program and the files that it needs. It has no shell and one user.
#
#   docker build --file deploy/Dockerfile --tag sluice --build-arg REVISION="$(git rev-parse HEAD)" .
#
# Run it with a read-only root file system, and with a named volume at /var/lib/sluice for the registry.

ARG RUST=1.100.1
# With a newer Debian, the program would need a newer glibc than deploy/release/portable allows.
FROM rust:${RUST}-bookworm AS build
ARG RUST
# RUSTUP_TOOLCHAIN: use the toolchain of the image, do not download that of rust-toolchain.toml.
ENV RUSTUP_TOOLCHAIN=${RUST}
# The program then needs only the C library, so that it also runs outside of this image. OpenSSL's
# folders must be named: a library that pkg-config finds in /usr is always linked dynamically.
ENV OPENSSL_STATIC=1 OPENSSL_INCLUDE_DIR=/usr/include LIBZ_SYS_STATIC=1
WORKDIR /src
COPY . .
# The caches are kept between builds, so that the next build compiles only what has changed.
RUN --mount=type=cache,target=/usr/local/cargo/registry,sharing=locked \
    --mount=type=cache,target=/src/target,sharing=locked \
    OPENSSL_LIB_DIR="/usr/lib/$(gcc -print-multiarch)" \
    cargo build --release --locked --package sluice-node --bin sluice \
    && deploy/release/portable target/release/sluice \
    && deploy/rootfs target/release/sluice /root-of-image \
    && deploy/release/third-party --image /root-of-image/usr/share/doc/sluice \
    && deploy/release/third-party /notices

# Only the program with its notices and SBOM, to download it: --target program --output FOLDER
FROM scratch AS program
COPY --from=build /root-of-image/usr/local/bin/sluice /notices/ /

FROM scratch
ARG VERSION=0.7.0
ARG REVISION=unknown
ARG SOURCE=unknown
LABEL org.opencontainers.image.title="Sluice" \
      org.opencontainers.image.description="An HTTP proxy cluster in front of Apache Kafka" \
      org.opencontainers.image.licenses="Apache-2.0" \
      org.opencontainers.image.source="${SOURCE}" \
      org.opencontainers.image.version="${VERSION}" \
      org.opencontainers.image.revision="${REVISION}"
COPY --from=build /root-of-image /
# A numeric id, so that a platform can check that it is not root.
USER 65532:65532
ENV SLUICE_LOG_FORMAT=json SSL_CERT_FILE=/etc/ssl/certs/ca-certificates.crt
# The default of cluster.data_dir. As a volume, it can be written although the root is read-only.
ENV STATE_DIRECTORY=/var/lib/sluice
VOLUME /var/lib/sluice
EXPOSE 8080 9091 7070
# On SIGTERM the program drains, and then exits with 0.
STOPSIGNAL SIGTERM
ENTRYPOINT ["/usr/local/bin/sluice"]
CMD ["serve"]
