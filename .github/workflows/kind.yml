# The scenarios of `tests/run kube` on kind.
name: kind
on:
  workflow_dispatch:
  pull_request:
    paths: ["node/**", "operator/**", "charts/**", "crds/**", "tests/**", "Cargo.lock", ".github/workflows/kind.yml"]
permissions:
  contents: read
env:
  RUSTUP_TOOLCHAIN: 1.100.1
  KIND_VERSION: v0.33.0
jobs:
  kind:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-go@v5
        with:
          go-version: 1.27.5
          cache: false
      - name: Rust, Helm and kind
        run: |
          rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
          GOBIN=$RUNNER_TEMP/bin go install "sigs.k8s.io/kind@$KIND_VERSION"
          { tests/kube/helm; echo "$RUNNER_TEMP/bin"; } >>"$GITHUB_PATH"
      # The version of kind determines that of Kubernetes.
      - name: Cluster
        run: kind create cluster --name kvasir --config tests/kube/kind.yaml --wait 120s
      - name: Suite
        run: KVASIR_KUBE_LOAD="kind load image-archive --name kvasir" tests/run kube
      - name: What the pods said
        if: failure()
        run: (kubectl get pods --all-namespaces -o wide && kind export logs /tmp/kind-logs --name kvasir && tail -n 50 /tmp/kind-logs/*/containers/*kvasir*) || true
