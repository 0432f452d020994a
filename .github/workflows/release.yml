# Publishes a release when a tag is pushed: see docs/internals/release.md.
name: release
on:
  push:
    tags: ["v*"]
permissions:
  contents: read
env:
  REGISTRY: ${{ vars.REGISTRY }}
  RUSTUP_TOOLCHAIN: 1.100.1
jobs:
  build:
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v4
      - uses: azure/setup-helm@v4
        with:
          version: v4.3.1
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - name: Install redis-cli for the examples of the manual
        run: sudo apt-get update && sudo apt-get install -y redis-tools
      - run: .ci/release build "$GITHUB_REF_NAME" "$REGISTRY" "$RUNNER_TEMP/release"
      - run: cargo test --locked
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.runner }}
          path: ${{ runner.temp }}/release
  publish:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v4
      - uses: azure/setup-helm@v4
        with:
          version: v4.3.1
      - uses: actions/download-artifact@v4
        with:
          path: builds
      - name: Combine the architectures
        run: mkdir release && for build in builds/*; do cp "$build"/* release; done
      - name: Log in
        env:
          USERNAME: ${{ vars.REGISTRY_USERNAME }}
          PASSWORD: ${{ secrets.REGISTRY_PASSWORD }}
        # buildah and Helm both read Docker's credentials.
        run: docker login "${REGISTRY%%/*}" --username "$USERNAME" --password-stdin <<<"$PASSWORD"
      - run: .ci/release publish "$GITHUB_REF_NAME" "$REGISTRY" release
      - run: gh release create "$GITHUB_REF_NAME" --verify-tag --generate-notes release/*
        env:
          GH_TOKEN: ${{ github.token }}
