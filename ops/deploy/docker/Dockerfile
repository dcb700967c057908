# Build from the root of the repository:
#   docker build -f ops/deploy/docker/Dockerfile --build-arg VERSION=v$(cat VERSION) -t mortise .
FROM --platform=$BUILDPLATFORM golang:1.27 AS build
WORKDIR /src
COPY . .
ARG TARGETARCH
ARG VERSION=unknown
RUN make binaries PLATFORMS="linux/$TARGETARCH" VERSION="$VERSION" \
 && ops/deploy/docker/stage.sh / "dist/mortise-linux-$TARGETARCH" LICENSE

FROM scratch
LABEL org.opencontainers.image.source=https://github.com/mortise-lock/mortise
COPY --from=build /image /
COPY --from=build --chown=65532:65532 /volume /var/lib
ENV PATH=/usr/local/bin
USER 65532:65532
VOLUME /var/lib/mortise
# Clients (gRPC, HTTP), nodes (gRPC, gossip), metrics and probes.
EXPOSE 7420 7421 7422 7423 7423/udp 7424
ENTRYPOINT ["/usr/local/bin/mortise"]
CMD ["help"]
