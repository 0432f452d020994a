# The image of `kvasir-operator`: one static binary, nothing else. From the top of the checkout:
#   docker build -f operator/Dockerfile -t localhost/kvasir-operator:dev .
# A binary that is built already takes the place of the first stage (tests/kube/images makes one):
#   docker build -f operator/Dockerfile -t localhost/kvasir-operator:dev --build-context build=FOLDER .
ARG RUST=1.100
FROM docker.io/library/rust:${RUST}-bookworm AS build
WORKDIR /source
COPY . .
RUN cargo rustc --release --locked -p kvasir-operator --bin kvasir-operator -- -C target-feature=+crt-static \
 && strip --strip-debug -o /kvasir-operator target/release/kvasir-operator

FROM scratch
COPY --from=build /kvasir-operator /kvasir-operator
ENV PATH=/
USER 65532:65532
ENTRYPOINT ["/kvasir-operator"]
