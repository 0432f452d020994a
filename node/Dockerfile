# The image of `kvasir`: one static binary, nothing else. From the top of the checkout:
#   docker build -f node/Dockerfile -t localhost/kvasir:dev .
# With --build-arg PGO=false it is compiled once instead of twice, and runs slower: see node/pgo/build.
# A binary that is built already takes the place of the first stage (tests/kube/images makes one):
#   docker build -f node/Dockerfile -t localhost/kvasir:dev --build-context build=FOLDER .
ARG RUST=1.100
FROM docker.io/library/rust:${RUST}-bookworm AS build
WORKDIR /source
COPY . .
ARG PGO=true
ENV CARGO_PROFILE_DIST_DEBUG=false
RUN set -e; static="-C target-feature=+crt-static"; \
    case "$PGO" in \
      true) built=$(node/pgo/build $static) ;; \
      false) cargo rustc --profile dist --locked -p kvasir --bin kvasir -- $static; built=target/dist/kvasir ;; \
      *) echo "PGO is '$PGO'. try: --build-arg PGO=true, --build-arg PGO=false" >&2; exit 2 ;; \
    esac; \
    strip --strip-debug -o /kvasir "$built"

FROM scratch
COPY --from=build /kvasir /kvasir
# So that `kubectl exec POD -- kvasir status` finds it.
ENV PATH=/
USER 65532:65532
ENTRYPOINT ["/kvasir"]
